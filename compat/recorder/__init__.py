"""Fills a cluster with data and packs its data folders into an archive."""
