"""MQTT client, node processes and REST access, shared by the checks and the recorder."""
