//! The RPCs of the service, and their metric labels.

macro_rules! kinds {
    ($($kind:ident = $name:literal,)*) => {
        /// An RPC of the service.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Kind {
            $($kind,)*
        }

        impl Kind {
            /// All variants, in order.
            pub(crate) const ALL: &[Kind] = &[$(Kind::$kind,)*];
            /// The metric labels, in the order of the variants.
            pub(crate) const NAMES: &[&str] = &[$($name,)*];

            pub(crate) fn name(self) -> &'static str {
                Self::NAMES[self as usize]
            }
        }
    };
}

kinds! {
    Get = "kv_get",
    BatchGet = "kv_batch_get",
    Scan = "kv_scan",
    Prewrite = "kv_prewrite",
    OneShot = "one_shot",
    PessimisticLock = "kv_pessimistic_lock",
    PessimisticRollback = "kv_pessimistic_rollback",
    Commit = "kv_commit",
    CheckSecondaryLocks = "kv_check_secondary_locks",
    Cleanup = "kv_cleanup",
    BatchRollback = "kv_batch_rollback",
    CheckTxnStatus = "kv_check_txn_status",
    TxnHeartBeat = "kv_txn_heart_beat",
    ScanLock = "kv_scan_lock",
    ResolveLock = "kv_resolve_lock",
    Refresh = "refresh",
    Reserve = "reserve",
    Wait = "wait",
    Traces = "traces",
    DeleteRange = "kv_delete_range",
    UnsafeDestroyRange = "unsafe_destroy_range",
    RawGet = "raw_get",
    RawBatchGet = "raw_batch_get",
    RawGetKeyTtl = "raw_get_key_ttl",
    RawScan = "raw_scan",
    RawBatchScan = "raw_batch_scan",
    RawChecksum = "raw_checksum",
    RawPut = "raw_put",
    RawBatchPut = "raw_batch_put",
    RawDelete = "raw_delete",
    RawBatchDelete = "raw_batch_delete",
    RawDeleteRange = "raw_delete_range",
    RawCompareAndSwap = "raw_compare_and_swap",
    SplitRegion = "split_region",
}

impl Kind {
    /// True if the RPC never writes.
    pub(crate) fn is_read(self) -> bool {
        matches!(
            self,
            Self::Get
                | Self::BatchGet
                | Self::Scan
                | Self::ScanLock
                | Self::Refresh
                | Self::Reserve
                | Self::Wait
                | Self::Traces
                | Self::RawGet
                | Self::RawBatchGet
                | Self::RawGetKeyTtl
                | Self::RawScan
                | Self::RawBatchScan
                | Self::RawChecksum
        )
    }
}
