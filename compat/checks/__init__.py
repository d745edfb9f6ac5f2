"""Checks that compare a running cluster with the `expected.json` of an archive."""
