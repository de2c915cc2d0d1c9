//! Captures the panics of a check, including those that one of its own tasks catches.

use std::any::Any;
use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

thread_local! {
    /// Set while a check runs on this thread; holds the first panic message.
    static WATCHED: RefCell<Option<Option<String>>> = const { RefCell::new(None) };
}

/// Silences panics on watched threads, because minimising an input causes hundreds of them.
fn watch_panics() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let watched = WATCHED.with_borrow_mut(|watched| match watched {
                Some(first) => {
                    first.get_or_insert_with(|| info.to_string());
                    true
                }
                None => false,
            });
            if !watched {
                before(info);
            }
        }));
    });
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message").to_owned()
}

/// Runs `work` on this thread.
///
/// # Errors
/// The message of the first panic, even if `work` caught it.
pub(crate) fn catch<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    watch_panics();
    WATCHED.set(Some(None));
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    match (WATCHED.take().flatten(), result) {
        (None, Ok(value)) => Ok(value),
        (Some(first), _) => Err(first),
        (None, Err(panic)) => Err(message(&*panic)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caught_panic_is_still_reported() {
        assert_eq!(catch(|| 7), Ok(7));
        assert!(catch(|| panic!("loud")).is_err_and(|message: String| message.contains("loud")));
        let quiet = catch(|| drop(panic::catch_unwind(|| panic!("quiet"))));
        assert!(quiet.is_err_and(|message| message.contains("quiet")));
        assert_eq!(catch(|| 8), Ok(8), "the one before is forgotten");
    }
}
