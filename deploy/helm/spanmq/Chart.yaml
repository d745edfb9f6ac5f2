apiVersion: v2
name: spanmq
description: Clustered MQTT broker with cluster linking
type: application
version: 0.6.0
appVersion: "0.6.0"
