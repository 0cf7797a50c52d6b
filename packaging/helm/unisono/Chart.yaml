apiVersion: v2
name: unisono
description: A replicated store with dicts, queues and locks
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.30.0-0"
