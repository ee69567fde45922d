apiVersion: v2
name: relet
description: Relet workers and the Relet dashboard
type: application
version: 0.10.0
appVersion: "0.10.0"
