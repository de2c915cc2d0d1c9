//! Generated code, one module per proto package.

#![allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]

/// Ranges, replicas and stores.
pub mod metapb {
    tonic::include_proto!("metapb");
}

/// Why a range did not serve a request.
pub mod errorpb {
    tonic::include_proto!("errorpb");
}

/// Wait-for edges inside key errors.
pub mod deadlock {
    tonic::include_proto!("deadlock");
}

/// Requests and responses of the key-value service.
pub mod kvrpcpb {
    tonic::include_proto!("kvrpcpb");
}

/// The key-value service.
pub mod tikvpb {
    tonic::include_proto!("tikvpb");
}

/// The placement driver's service.
pub mod pdpb {
    tonic::include_proto!("pdpb");
}

/// The placement driver's service for keyspaces.
#[doc(hidden)]
pub mod keyspacepb {
    tonic::include_proto!("keyspacepb");
}

/// The subset of the etcd API that clients use on the placement driver.
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

/// Keys and values in etcd responses.
pub mod mvccpb {
    tonic::include_proto!("mvccpb");
}

/// Cribwork's own services.
pub mod cribwork {
    /// Services for operators (`Admin`) and between nodes (`Node`).
    pub mod admin {
        tonic::include_proto!("cribwork.admin");
    }

    /// What backup commands have reported.
    #[doc(hidden)]
    pub mod backups {
        tonic::include_proto!("cribwork.backups");
    }

    /// Links to the web console.
    pub mod console {
        tonic::include_proto!("cribwork.console");
    }

    /// One-shot transactions that a node coordinates.
    pub mod coordinator {
        tonic::include_proto!("cribwork.coordinator");
    }

    /// The change feed and its cursors.
    pub mod feed {
        tonic::include_proto!("cribwork.feed");
    }

    /// What the console and debug bundles show of a node.
    pub mod inspect {
        tonic::include_proto!("cribwork.inspect");
    }

    /// The administration of keyspaces.
    #[doc(hidden)]
    pub mod keyspaces {
        tonic::include_proto!("cribwork.keyspaces");
    }

    /// How stores tell an outdated or duplicated data directory from the current one.
    pub mod lineage {
        tonic::include_proto!("cribwork.lineage");
    }

    /// A node's self-reported status.
    pub mod monitor {
        tonic::include_proto!("cribwork.monitor");
    }

    /// Backups and imports of etcd namespaces.
    pub mod namespaces {
        tonic::include_proto!("cribwork.namespaces");
    }

    /// The message stream between stores.
    pub mod peer {
        tonic::include_proto!("cribwork.peer");
    }

    /// The security policy.
    pub mod security {
        tonic::include_proto!("cribwork.security");
    }

    /// What one range evaluates of a one-shot transaction.
    #[doc(hidden)]
    pub use super::kvrpcpb::one_shot as steps;

    /// Requests that support serializable transactions.
    pub mod txn {
        tonic::include_proto!("cribwork.txn");
    }
}

/// The whole etcd v3 API, which the ports of etcd namespaces serve.
pub mod etcd {
    /// The descriptors of this module's packages.
    pub const FILE_DESCRIPTOR_SET: &[u8] =
        include_bytes!(concat!(env!("OUT_DIR"), "/etcd/descriptors.bin"));

    /// Permissions.
    pub mod authpb {
        tonic::include_proto!("etcd/authpb");
    }

    /// The main services.
    pub mod etcdserverpb {
        tonic::include_proto!("etcd/etcdserverpb");
    }

    /// Pairs and events.
    pub mod mvccpb {
        tonic::include_proto!("etcd/mvccpb");
    }

    /// Elections.
    pub mod v3electionpb {
        tonic::include_proto!("etcd/v3electionpb");
    }

    /// Locks.
    pub mod v3lockpb {
        tonic::include_proto!("etcd/v3lockpb");
    }

    /// How Cribwork implements the API.
    pub mod cribwork {
        /// Calls between nodes.
        pub mod relay {
            tonic::include_proto!("etcd/cribwork.relay");
        }

        /// The stored rows.
        pub mod rows {
            tonic::include_proto!("etcd/cribwork.rows");
        }
    }
}
