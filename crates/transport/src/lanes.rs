//! The send queues for one peer, one bounded lane per class, and the selection of messages for the next frame. No I/O.

use std::collections::VecDeque;

use crate::options::{FRAME_BULK_MESSAGES, FRAME_MESSAGES_MAX};
use crate::{Class, LaneLimit, MESSAGE_OVERHEAD_BYTES, Message, TransportOptions, fragment};

#[derive(Default)]
struct Lane {
    messages: VecDeque<Message>,
    bytes: usize,
    /// The first message has lost fragments to earlier frames.
    is_partly_sent: bool,
    /// The number of messages ever queued.
    queued: u64,
}

/// Bytes that a message may take in a frame.
pub(crate) fn cost(message: &Message) -> usize {
    message.payload.len() + MESSAGE_OVERHEAD_BYTES
}

impl Lane {
    /// Takes the first message, or its next `fragment_bytes`, if that `fits`. Also returns the flags of a fragment.
    fn pop_if(
        &mut self,
        class: Class,
        fragment_bytes: usize,
        fits: impl FnOnce(usize) -> bool,
    ) -> Option<(Message, Option<u32>)> {
        let first = self.messages.front_mut()?;
        let is_last = class == Class::Control || first.payload.len() <= fragment_bytes;
        let bytes = if is_last { cost(first) } else { fragment_bytes };
        if !fits(bytes) {
            return None;
        }
        self.bytes -= bytes;
        let is_fragment = std::mem::replace(&mut self.is_partly_sent, !is_last) || !is_last;
        let message = match is_last {
            true => self.messages.pop_front()?,
            false => Message { payload: first.payload.split_to(bytes), ..*first },
        };
        Some((message, is_fragment.then(|| fragment::flags(class, is_last))))
    }
}

/// How many messages have entered and left the queues of a link.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct SendProgress {
    queued: [u64; 3],
    left: [u64; 3],
    is_backlogged: bool,
}

impl SendProgress {
    /// The progress of a link that has only one queue.
    pub fn of_one_queue(queued: u64, left: u64) -> Self {
        Self { queued: [queued; 3], left: [left; 3], is_backlogged: false }
    }

    /// Sets [`Self::is_backlogged`].
    #[must_use]
    pub fn with_backlog(self, is_backlogged: bool) -> Self {
        Self { is_backlogged, ..self }
    }

    /// True if enough bulk is queued to keep the link busy. More would only wait.
    pub fn is_backlogged(&self) -> bool {
        self.is_backlogged
    }

    /// Counts only those messages as sent that had left at the time of `earlier`.
    pub(crate) fn left_as_of(self, earlier: &Self) -> Self {
        Self { left: earlier.left, ..self }
    }

    /// True if all messages that were queued at the time of `earlier` have been sent or dropped.
    pub fn has_sent(&self, earlier: &Self) -> bool {
        self.left.iter().zip(earlier.queued).all(|(left, queued)| *left >= queued)
    }
}

/// The content of one frame.
#[derive(Default)]
pub(crate) struct Batch {
    /// In the order of [`Class::ALL`], and of sending within a class.
    pub(crate) messages: Vec<Message>,
    /// The index and the flags of each fragment among them.
    pub(crate) fragments: Vec<(usize, u32)>,
    /// Completed messages of each class.
    pub(crate) counts: [usize; 3],
    /// Upper bound of the encoded size.
    pub(crate) bytes: usize,
    /// The part of `bytes` that is bulk.
    pub(crate) bulk_bytes: usize,
}

/// The three queues of a link.
#[derive(Default)]
pub(crate) struct Lanes([Lane; 3]);

impl Lanes {
    /// Queues a message. Returns whether its lane was empty, or `None` if the lane is full.
    pub(crate) fn push(
        &mut self,
        class: Class,
        message: Message,
        limit: LaneLimit,
    ) -> Option<bool> {
        let lane = &mut self.0[class as usize];
        let cost = cost(&message);
        let was_empty = lane.messages.is_empty();
        let fits = lane.messages.len() < limit.messages_max
            && (was_empty || lane.bytes + cost <= limit.bytes_max);
        if !fits {
            return None;
        }
        lane.bytes += cost;
        lane.queued += 1;
        lane.messages.push_back(message);
        Some(was_empty)
    }

    /// True if a lane that is `allowed` to send has queued messages.
    pub(crate) fn has_work(&self, allowed: [bool; 3]) -> bool {
        self.0.iter().zip(allowed).any(|(lane, allowed)| allowed && !lane.messages.is_empty())
    }

    /// Takes the messages for the next frame: control first, then data. Bulk has its own allowance in each frame, so it
    /// does not starve, and delays the other classes by at most that allowance. No allowance exceeds `fragment_bytes`,
    /// and a larger message of data or bulk is divided.
    pub(crate) fn take(
        &mut self,
        allowed: [bool; 3],
        fragment_bytes: usize,
        options: &TransportOptions,
    ) -> Batch {
        let mut batch = Batch::default();
        for class in Class::ALL {
            let lane = &mut self.0[class as usize];
            let (bytes_max, messages_max) = match class {
                Class::Control | Class::Data => {
                    (options.frame_bytes_max, FRAME_MESSAGES_MAX - FRAME_BULK_MESSAGES)
                }
                Class::Bulk => (options.frame_bulk_bytes_max, FRAME_MESSAGES_MAX),
            };
            if !allowed[class as usize] {
                continue;
            }
            // Control and data share their allowance; the first message of an allowance always fits.
            let mut used = if class == Class::Bulk { 0 } else { batch.bytes };
            let before = batch.messages.len();
            while batch.messages.len() < messages_max {
                // Steady control messages must not keep a full-sized fragment out of every frame.
                let is_first = batch.messages.len() == before && fragment_bytes != usize::MAX;
                let fits = |cost| {
                    used == 0
                        || (is_first && used <= bytes_max)
                        || used + cost <= bytes_max.min(fragment_bytes)
                };
                let Some((message, flags)) = lane.pop_if(class, fragment_bytes, fits) else {
                    break;
                };
                used += cost(&message);
                batch.bytes += cost(&message);
                batch.counts[class as usize] += usize::from(!lane.is_partly_sent);
                batch.fragments.extend(flags.map(|flags| (batch.messages.len(), flags)));
                batch.messages.push(message);
            }
            if class == Class::Bulk {
                batch.bulk_bytes = used;
            }
        }
        batch
    }

    /// Drops all queued messages, and returns their count per class.
    pub(crate) fn clear(&mut self) -> [usize; 3] {
        self.0.each_mut().map(|lane| {
            let empty = Lane { queued: lane.queued, ..Lane::default() };
            std::mem::replace(lane, empty).messages.len()
        })
    }

    pub(crate) fn bytes(&self, class: Class) -> usize {
        self.0[class as usize].bytes
    }

    pub(crate) fn all_bytes(&self) -> usize {
        self.0.iter().map(|lane| lane.bytes).sum()
    }

    pub(crate) fn progress(&self) -> SendProgress {
        SendProgress {
            is_backlogged: false,
            queued: self.0.each_ref().map(|lane| lane.queued),
            left: self.0.each_ref().map(|lane| lane.queued - lane.messages.len() as u64),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(call: u64, bytes: usize) -> Message {
        Message {
            range: 1.into(),
            from: 1.into(),
            to: 2.into(),
            kind: 0,
            call,
            payload: vec![0; bytes].into(),
        }
    }

    fn options() -> TransportOptions {
        TransportOptions {
            frame_bytes_max: 1000,
            frame_bulk_bytes_max: 200,
            ..TransportOptions::default()
        }
    }

    const LIMIT: LaneLimit = LaneLimit { messages_max: 100, bytes_max: 10_000 };

    fn calls(batch: &Batch) -> Vec<u64> {
        batch.messages.iter().map(|message| message.call).collect()
    }

    #[test]
    fn control_first_then_data_then_a_little_bulk() {
        let mut lanes = Lanes::default();
        for call in 20..24 {
            lanes.push(Class::Bulk, message(call, 36), LIMIT).unwrap();
        }
        lanes.push(Class::Data, message(10, 36), LIMIT).unwrap();
        lanes.push(Class::Control, message(1, 36), LIMIT).unwrap();
        let batch = lanes.take([true; 3], usize::MAX, &options());
        assert_eq!(calls(&batch), [1, 10, 20, 21]);
        assert_eq!((batch.bytes, batch.bulk_bytes, batch.counts), (400, 200, [1, 1, 2]));
        assert_eq!(calls(&lanes.take([true, true, false], usize::MAX, &options())), [0; 0]);
        assert_eq!(calls(&lanes.take([true; 3], usize::MAX, &options())), [22, 23]);
    }

    #[test]
    fn a_message_larger_than_a_frame_travels_without_other_data() {
        let mut lanes = Lanes::default();
        for (call, bytes) in [(1, 10), (2, 5000), (3, 10)] {
            lanes.push(Class::Data, message(call, bytes), LIMIT).unwrap();
        }
        for expected in [1, 2, 3] {
            assert_eq!(calls(&lanes.take([true; 3], usize::MAX, &options())), [expected]);
        }
        assert!(!lanes.has_work([true; 3]));
    }

    #[test]
    fn a_lane_is_bounded_by_count_and_by_bytes() {
        let mut lanes = Lanes::default();
        let few = LaneLimit { messages_max: 2, bytes_max: 1000 };
        assert_eq!(lanes.push(Class::Data, message(1, 2000), few), Some(true));
        assert_eq!(lanes.push(Class::Data, message(2, 0), few), None);
        assert_eq!(lanes.push(Class::Control, message(3, 0), few), Some(true));
        assert_eq!(lanes.push(Class::Control, message(4, 0), few), Some(false));
        assert_eq!(lanes.push(Class::Control, message(5, 0), few), None);
        assert_eq!(lanes.clear(), [2, 1, 0]);
        assert_eq!(lanes.push(Class::Data, message(6, 0), few), Some(true));
    }

    #[test]
    fn control_passes_between_the_fragments_of_a_message() {
        let mut lanes = Lanes::default();
        lanes.push(Class::Data, message(10, 1200), LIMIT).unwrap();
        let queued = lanes.progress();
        for (call, bytes, is_last) in [(1, 500, false), (2, 500, false), (3, 200, true)] {
            assert!(!lanes.progress().has_sent(&queued));
            lanes.push(Class::Control, message(call, 9), LIMIT).unwrap();
            let batch = lanes.take([true; 3], 500, &options());
            assert_eq!((calls(&batch), batch.messages[1].payload.len()), (vec![call, 10], bytes));
            assert_eq!(batch.fragments, [(1, fragment::flags(Class::Data, is_last))]);
        }
        assert!(lanes.progress().has_sent(&queued));
        assert_eq!(lanes.bytes(Class::Data), 0);
    }
}
