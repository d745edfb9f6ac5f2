"""The parts of check_upgrade.py: the clusters, the traffic between them, and the two ways through an upgrade."""
