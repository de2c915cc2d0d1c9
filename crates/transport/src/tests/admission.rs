//! The admission check in the handshake.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_types::{BoxFuture, StoreId};
use parking_lot::Mutex;

use super::support::{AddressBook, Node, message};
use crate::{Admission, Class, Denial};

/// Greets with a fixed text, and denies the greeting "bad".
struct Check {
    greeting: &'static str,
    denials: Mutex<Vec<(StoreId, Bytes)>>,
}

impl Admission for Check {
    fn greeting(&self, _: StoreId) -> Bytes {
        Bytes::from(self.greeting)
    }

    fn admit(&self, _: StoreId, greeting: Option<Bytes>) -> BoxFuture<Result<(), Denial>> {
        let denial = Denial { reason: "no".to_owned(), details: Bytes::from("details") };
        Box::pin(async move {
            if greeting.is_some_and(|it| it == "bad") { Err(denial) } else { Ok(()) }
        })
    }

    fn denied(&self, peer: StoreId, details: Bytes) {
        self.denials.lock().push((peer, details));
    }
}

fn add_check(node: &Node, greeting: &'static str) -> Arc<Check> {
    let check = Arc::new(Check { greeting, denials: Mutex::default() });
    drop(node.transport.clone().with_admission(check.clone()));
    check
}

#[tokio::test]
async fn a_denied_caller_learns_why_and_displaces_no_stream() {
    let (book, two) = (Arc::new(AddressBook::default()), StoreId(2));
    let receiver = Node::listening(2, &book).await;
    add_check(&receiver, "good");
    // Without a greeting, as from an older build.
    let original = Node::new(1, &book);
    original.transport.send(two, Class::Data, message(1, 1, 1)).unwrap();
    receiver.until("the first message", |log| log.messages.len() == 1).await;

    let clone = Node::new(1, &book);
    let check = add_check(&clone, "bad");
    clone.transport.send(two, Class::Data, message(1, 2, 1)).unwrap();
    clone.until("the denial", |log| log.disconnects >= 1).await;
    assert_eq!(check.denials.lock()[0], (two, Bytes::from("details")));
    assert!(receiver.metrics.refusals("denied") >= 1);

    original.transport.send(two, Class::Data, message(1, 3, 1)).unwrap();
    let log = receiver.until("the second message", |log| log.messages.len() == 2).await;
    assert_eq!(super::calls(&log), [1, 3]);
    assert_eq!(original.recorder.0.borrow().disconnects, 0);
}
