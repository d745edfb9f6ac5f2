apiVersion: v2
name: spanmq
description: Clustered MQTT broker with cluster linking
type: application
version: 0.5.0
appVersion: "0.5.0"
