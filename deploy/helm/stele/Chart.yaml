apiVersion: v2
name: stele
description: A replicated, partitioned log that speaks Apache Kafka's protocol
type: application
version: 0.2.0
appVersion: dev
kubeVersion: ">=1.25.0-0"
