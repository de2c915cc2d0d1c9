//! A bounded history.

use std::collections::VecDeque;
use std::ops::Deref;

/// The last `N` items, oldest first. It allocates as it fills.
#[derive(Clone, Debug)]
pub struct Ring<T, const N: usize>(VecDeque<T>);

impl<T, const N: usize> Ring<T, N> {
    /// Adds an item, and drops the oldest one if the ring is full.
    pub fn push(&mut self, item: T) {
        if self.0.len() >= N {
            self.0.pop_front();
        }
        self.0.push_back(item);
    }

    /// Keeps only the items that `keep` accepts.
    pub fn retain(&mut self, keep: impl FnMut(&T) -> bool) {
        self.0.retain(keep);
    }
}

impl<T, const N: usize> Default for Ring<T, N> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T, const N: usize> Deref for Ring<T, N> {
    type Target = VecDeque<T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_ring_drops_its_oldest_item() {
        let mut ring = Ring::<u8, 3>::default();
        (1..=5).for_each(|item| ring.push(item));
        assert_eq!(*ring, [3, 4, 5]);
    }
}
