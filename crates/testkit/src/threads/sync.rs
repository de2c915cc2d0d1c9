//! Locks and atomics before whose operations a schedule may run another thread.

use std::ops::Deref;
use std::sync::atomic;

use parking_lot::{MutexGuard, RwLockReadGuard, RwLockWriteGuard};

use super::{acquire, switch};

/// Stands in for [`parking_lot::Mutex`].
#[derive(Debug, Default)]
pub struct Mutex<T>(parking_lot::Mutex<T>);

impl<T> Mutex<T> {
    pub fn new(value: T) -> Self {
        Self(value.into())
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        acquire(|| self.0.try_lock(), || self.0.lock())
    }
}

/// Stands in for [`parking_lot::RwLock`].
#[derive(Debug, Default)]
pub struct RwLock<T>(parking_lot::RwLock<T>);

impl<T> RwLock<T> {
    pub fn new(value: T) -> Self {
        Self(value.into())
    }

    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        acquire(|| self.0.try_read(), || self.0.read())
    }

    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        acquire(|| self.0.try_write(), || self.0.write())
    }
}

macro_rules! atomics {
    ($($name:ident($value:ty))*) => {$(
        /// Stands in for the standard type of this name. Every operation goes through `deref`.
        #[derive(Debug, Default)]
        pub struct $name(atomic::$name);

        impl $name {
            pub fn new(value: $value) -> Self {
                Self(value.into())
            }
        }

        impl Deref for $name {
            type Target = atomic::$name;

            fn deref(&self) -> &Self::Target {
                switch();
                &self.0
            }
        }
    )*};
}

atomics! { AtomicBool(bool) AtomicU32(u32) AtomicU64(u64) AtomicUsize(usize) }
