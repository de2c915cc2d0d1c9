//! The send window of one stream: the frames that are not yet acknowledged. No I/O.

use std::collections::VecDeque;
use std::time::Duration;

use crate::congestion::CongestionWindow;
use crate::options::ACK_BYTES_MAX;
use crate::{Class, TransportError, TransportOptions};

/// A window holds this many fragments.
const FRAGMENTS_PER_WINDOW: usize = 4;
/// A little more than the usual append of a follower that catches up, so that a fast link need not copy it again.
const FRAGMENT_BYTES_MAX: usize = 2 << 20;
/// So much bulk may wait on any link. It lasts a fast link until the senders look again.
const BACKLOG_BYTES_MIN: usize = 512 << 10;

struct InFlight {
    bytes: usize,
    bulk_bytes: usize,
    /// The bytes in flight when it was sent.
    ahead: usize,
    sent_at: Duration,
}

/// The frames in flight. Sequence numbers start at 1 on every stream.
#[derive(Default)]
pub(crate) struct Window {
    frames: VecDeque<InFlight>,
    bytes: usize,
    bulk_bytes: usize,
    acked: u64,
    /// The time of the last ack, or of the last send into an empty window.
    progress_at: Duration,
    /// `None` for a peer that accepts no fragments, and acknowledges too late for a small window.
    congestion: Option<CongestionWindow>,
}

impl Window {
    /// A window whose size follows the link.
    pub(crate) fn adaptive() -> Self {
        Self { congestion: Some(CongestionWindow::new()), ..Self::default() }
    }

    /// The size above which a message is divided.
    pub(crate) fn fragment_bytes(&self) -> usize {
        let share = |it: &CongestionWindow| it.bytes() / FRAGMENTS_PER_WINDOW;
        self.congestion.as_ref().map_or(usize::MAX, |it| share(it).min(FRAGMENT_BYTES_MAX))
    }

    /// How many bytes of queued bulk keep the link busy: one more window.
    pub(crate) fn backlog_bytes(&self) -> usize {
        self.congestion.as_ref().map_or(0, CongestionWindow::bytes).max(BACKLOG_BYTES_MIN)
    }

    /// True if so much is in flight that the receiver does not delay its ack. Without one, the data has not arrived.
    pub(crate) fn expects_prompt_ack(&self) -> bool {
        self.bytes >= ACK_BYTES_MAX
    }

    /// Which classes may enter the next frame.
    pub(crate) fn allows(&self, options: &TransportOptions) -> [bool; 3] {
        let frames = self.frames.len();
        let data = frames < options.window_frames_max
            && self.bytes < options.window_bytes_max
            && self.congestion.as_ref().is_none_or(|it| self.bytes < it.bytes());
        let mut allowed = [data; 3];
        allowed[Class::Control as usize] |=
            frames < options.window_frames_max + options.control_reserve_frames;
        allowed[Class::Bulk as usize] &= self.bulk_bytes < options.window_bulk_bytes_max
            || self.congestion.as_ref().is_some_and(CongestionWindow::is_distant);
        allowed
    }

    /// Records a sent frame and returns its sequence number.
    pub(crate) fn sent(&mut self, bytes: usize, bulk_bytes: usize, now: Duration) -> u64 {
        if self.frames.is_empty() {
            self.progress_at = now;
        }
        self.frames.push_back(InFlight { bytes, bulk_bytes, ahead: self.bytes, sent_at: now });
        self.bytes += bytes;
        self.bulk_bytes += bulk_bytes;
        self.acked + self.frames.len() as u64
    }

    /// When frame `sequence` was sent, if it is in flight.
    pub(crate) fn sent_at(&self, sequence: u64) -> Option<Duration> {
        let place = usize::try_from(sequence.checked_sub(self.acked + 1)?).ok()?;
        self.frames.get(place).map(|frame| frame.sent_at)
    }

    /// Processes a cumulative ack, and returns how many frames it covers.
    pub(crate) fn acked(&mut self, sequence: u64, now: Duration) -> Result<usize, TransportError> {
        let covered = sequence.checked_sub(self.acked).and_then(|n| usize::try_from(n).ok());
        let covered = covered
            .filter(|covered| *covered <= self.frames.len())
            .ok_or(TransportError::Protocol { why: "an ack for a frame that is not in flight" })?;
        if let (Some(congestion), Some(last)) = (&mut self.congestion, covered.checked_sub(1)) {
            let InFlight { bytes, ahead, sent_at, .. } = self.frames[last];
            congestion.acked(bytes, ahead, now.saturating_sub(sent_at), now);
        }
        for frame in self.frames.drain(..covered) {
            self.bytes -= frame.bytes;
            self.bulk_bytes -= frame.bulk_bytes;
        }
        self.acked = sequence;
        self.progress_at = now;
        Ok(covered)
    }

    /// True if an ack is overdue, even allowing for a slow link.
    pub(crate) fn is_stalled(&self, now: Duration, options: &TransportOptions) -> bool {
        let millis =
            (self.bytes as u64).saturating_mul(1000) / options.stall_bytes_per_second.max(1);
        let limit = options.stall_limit + Duration::from_millis(millis);
        !self.frames.is_empty() && now.saturating_sub(self.progress_at) > limit
    }

    /// Number of frames in flight.
    pub(crate) fn len(&self) -> usize {
        self.frames.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1);

    fn options() -> TransportOptions {
        TransportOptions {
            window_frames_max: 2,
            window_bytes_max: 100,
            window_bulk_bytes_max: 10,
            control_reserve_frames: 1,
            ..TransportOptions::default()
        }
    }

    #[test]
    fn a_full_window_leaves_room_for_control() {
        let mut window = Window::default();
        assert_eq!(window.allows(&options()), [true; 3]);
        assert_eq!(window.sent(20, 10, NOW), 1);
        assert_eq!(window.allows(&options()), [true, true, false]);
        assert_eq!(window.sent(80, 0, NOW), 2);
        assert_eq!(window.allows(&options()), [true, false, false]);
        assert_eq!(window.sent(1, 0, NOW), 3);
        assert_eq!(window.allows(&options()), [false; 3]);
        assert_eq!(window.acked(3, NOW), Ok(3));
        assert_eq!(window.allows(&options()), [true; 3]);
        assert_eq!(window.sent(1, 0, NOW), 4);
    }

    #[test]
    fn acks_for_the_past_or_the_future_are_violations() {
        let mut window = Window::default();
        window.sent(1, 0, NOW);
        window.sent(1, 0, NOW);
        assert!(window.acked(3, NOW).is_err());
        assert_eq!(window.acked(2, NOW), Ok(2));
        assert_eq!(window.acked(2, NOW), Ok(0));
        assert!(window.acked(1, NOW).is_err());
    }

    #[test]
    fn each_frame_in_flight_has_its_own_send_time() {
        let mut window = Window::default();
        for second in 1..=3 {
            window.sent(1, 0, NOW * second);
        }
        window.acked(1, NOW * 9).unwrap();
        let times = [1, 2, 3, 4].map(|sequence| window.sent_at(sequence));
        assert_eq!(times, [None, Some(NOW * 2), Some(NOW * 3), None]);
    }

    #[test]
    fn the_backlog_grows_only_on_a_fast_link() {
        for (bytes_per_second, grows) in [(1_250_000, false), (1_250_000_000, true)] {
            let (mut window, mut now) = (Window::adaptive(), NOW);
            for _ in 0..8 {
                let bytes = window.fragment_bytes() * FRAGMENTS_PER_WINDOW;
                let sequence = window.sent(bytes, bytes, now);
                now += Duration::from_secs(bytes as u64) / bytes_per_second;
                window.acked(sequence, now).unwrap();
            }
            assert_eq!(window.backlog_bytes() > BACKLOG_BYTES_MIN, grows);
        }
    }

    #[test]
    fn stalls_only_while_an_ack_is_owed() {
        let options = options();
        let late = NOW + options.stall_limit * 2;
        let mut window = Window::default();
        assert!(!window.is_stalled(late, &options));
        window.sent(1, 0, NOW);
        assert!(!window.is_stalled(NOW, &options));
        assert!(window.is_stalled(late, &options));
        window.acked(1, late).unwrap();
        assert!(!window.is_stalled(late * 2, &options));
        window.sent(1, 0, late * 2);
        assert!(!window.is_stalled(late * 2, &options));
    }
}
