apiVersion: v2
name: carousel
description: A sharded, replicated store that speaks the Redis protocol
type: application
version: 0.8.0
kubeVersion: ">=1.27.0-0"
