//! `user passwd`. The password is never an argument, because other users of the machine can read those.

use std::io::{self, IsTerminal, Read};

use cribwork_client::proto::security::SetPasswordRequest;
use serde_json::json;

use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::print_fields;

/// Bytes that are read from stdin. It is more than a node accepts, so a long password is refused and not truncated.
const INPUT_BYTES_MAX: u64 = 4096;

pub(super) async fn passwd(context: &Context, user: String, delete: bool) -> Result<(), Failure> {
    if context.tls.is_none() {
        return Err(Failure::usage(
            "a password needs a connection with TLS",
            "pass --certs-dir DIR",
        ));
    }
    let password = if delete { String::new() } else { one_line(&read()?)?.to_owned() };
    within(context, Kind::Write, async {
        context.admin().set_password(SetPasswordRequest { user: user.clone(), password }).await?;
        print_fields(context.global.output, &json!({ "user": user, "has_password": !delete }))
    })
    .await
}

fn read() -> Result<String, Failure> {
    let failed = |error| Failure::system("cannot read the password", &error);
    if !io::stdin().is_terminal() {
        return io::read_to_string(io::stdin().take(INPUT_BYTES_MAX)).map_err(failed);
    }
    let password = rpassword::prompt_password("New password: ").map_err(failed)?;
    match rpassword::prompt_password("Repeat it: ").map_err(failed)? == password {
        true => Ok(password),
        false => Err(Failure::usage("the two passwords differ", "run the command again")),
    }
}

/// Removes the byte order mark and the line end that editors and `echo` add.
fn one_line(text: &str) -> Result<&str, Failure> {
    match text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']) {
        "" => Err(Failure::usage("the password is empty", "to remove a password, pass --delete")),
        text if text.contains(['\r', '\n']) => {
            Err(Failure::usage("the password has several lines", "pass it once, on one line"))
        }
        text => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_one_line_that_keeps_its_spaces() {
        for text in [" a b ", " a b \n", "\u{feff} a b \r\n"] {
            assert_eq!(one_line(text), Ok(" a b "));
        }
        for text in ["", "\r\n", "a\na\n"] {
            assert!(one_line(text).is_err(), "{text:?}");
        }
    }
}
