apiVersion: v2
name: cribwork
description: A distributed, transactional key-value store that speaks the protocols of TiKV and etcd
type: application
version: 0.1.3
appVersion: 0.1.3
keywords: [database, key-value, raft, tikv, etcd]
