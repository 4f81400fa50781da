apiVersion: v2
name: coord
description: A coord cluster of one, three or five servers
version: 0.14.0
