//! The JSON documents and tables of users, roles and rights.

use comfy_table::Table;
use cribwork_client::proto::security::WhoAmIResponse;
use cribwork_console::shapes::auth_name;
pub(super) use cribwork_console::shapes::{RightRow, RoleRow, UserRow};
use serde::Serialize;

use crate::output::table;

pub(super) fn users_table(users: &[UserRow]) -> Table {
    let limit = |max: Option<u64>| max.map_or_else(|| "-".to_owned(), |max| max.to_string());
    let mut rows = table(["USER", "ROLES", "RATE", "CONNECTIONS"]);
    for user in users {
        rows.add_row(vec![
            user.name.clone(),
            if user.roles.is_empty() { "-".to_owned() } else { user.roles.join(", ") },
            limit(user.rate_max),
            limit(user.connections_max.map(u64::from)),
        ]);
    }
    rows
}

/// One row for each right, and one for a role without rights.
pub(super) fn roles_table(roles: &[RoleRow]) -> Table {
    let mut rows = table(["ROLE", "RIGHT"]);
    for role in roles {
        if role.rights.is_empty() {
            rows.add_row([role.name.as_str(), "-"]);
        }
        for right in &role.rights {
            rows.add_row([role.name.as_str(), right.description.as_str()]);
        }
    }
    rows
}

/// The output of `whoami`. `R` is a right: an object in JSON, and its description in the table.
#[derive(Serialize)]
pub(super) struct Identity<R> {
    user: String,
    tls: bool,
    /// Null without a certificate.
    serial: Option<String>,
    expires: Option<String>,
    auth: &'static str,
    exists: bool,
    roles: Vec<String>,
    rights: Vec<R>,
    /// Null for no limit.
    rate_max: Option<u64>,
    connections_max: Option<u32>,
}

/// True if the caller is a user of the policy, or a built-in one.
pub(super) fn exists(seen: &WhoAmIResponse) -> bool {
    seen.account.is_some() || !seen.grants.is_empty()
}

impl<R> Identity<R> {
    pub(super) fn new(seen: WhoAmIResponse, right: impl Fn(RightRow) -> R) -> Self {
        let auth = auth_name(seen.auth());
        let exists = exists(&seen);
        let account = UserRow::from(seen.account.unwrap_or_default());
        Self {
            user: seen.user,
            tls: seen.tls,
            expires: seen.certificate.is_some().then_some(seen.expires),
            serial: seen.certificate.map(|id| id.serial),
            auth,
            exists,
            roles: account.roles,
            rights: seen.grants.iter().map(RightRow::new).map(right).collect(),
            rate_max: account.rate_max,
            connections_max: account.connections_max,
        }
    }
}

#[cfg(test)]
mod tests {
    use cribwork_client::proto::security::{AuthMode, Grant, Right, Space, User};

    use super::*;

    fn read(start: &'static str, end: &'static str) -> Grant {
        let (right, space) = (Right::Read.into(), Space::Txn.into());
        Grant { right, space, start: start.into(), end: end.into() }
    }

    #[test]
    fn an_interval_that_is_a_prefix_is_listed_as_one() {
        for (start, end, keys) in [
            ("app/", "app0", "prefix app/"),
            ("\n", "\x0b", "prefix 0x0a"),
            ("", "", "all keys"),
            ("a", "c", "from a below c"),
            ("a", "", "from a"),
            ("", "c", "below c"),
        ] {
            assert_eq!(RightRow::new(&read(start, end)).description, format!("read txn {keys}"));
        }
    }

    #[test]
    fn whoami_has_the_documented_shape() {
        let seen = WhoAmIResponse {
            user: "alice".to_owned(),
            tls: true,
            auth: AuthMode::On.into(),
            account: Some(User { roles: vec!["app".to_owned()], rate_max: 5, ..User::default() }),
            grants: vec![read("a", "b"), Grant { right: Right::Hold.into(), ..Grant::default() }],
            ..WhoAmIResponse::default()
        };
        let expected = concat!(
            r#"{"user":"alice","tls":true,"serial":null,"expires":null,"auth":"on","exists":true,"#,
            r#""roles":["app"],"rights":[{"right":"read","space":"txn","prefix":"a","#,
            r#""prefix_hex":"61","start_hex":"61","end_hex":"62"},{"right":"hold","space":null,"#,
            r#""prefix":null,"prefix_hex":null,"start_hex":null,"end_hex":null}],"#,
            r#""rate_max":5,"connections_max":null}"#,
        );
        assert_eq!(serde_json::to_string(&Identity::new(seen, |right| right)).unwrap(), expected);
        assert!(!exists(&WhoAmIResponse::default()));
    }
}
