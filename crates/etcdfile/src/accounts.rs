//! The buckets of users and roles.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_proto::cribwork::namespaces::{Account, AccountRole, Accounts, KeyPermission};
use cribwork_proto::etcd::authpb::{Permission, UserAddOptions};
use prost::Message;

use crate::bolt::{Builder, Database, Row};
use crate::error::{FileError, ensure};

const SETTINGS: &str = "auth";
const ENABLED: &str = "authEnabled";
const REVISION: &str = "authRevision";
const USERS: &str = "authUsers";
const ROLES: &str = "authRoles";
/// Maximum size of the users and roles that are read into memory.
const ROWS_BYTES_MAX: usize = 1 << 20;

#[derive(Message)]
struct UserRow {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "bytes", tag = "2")]
    password: Bytes,
    #[prost(string, repeated, tag = "3")]
    roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    options: Option<UserAddOptions>,
}

#[derive(Message)]
struct RoleRow {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    permissions: Vec<Permission>,
}

pub(crate) fn read(database: &Database) -> Result<Accounts, FileError> {
    let (mut accounts, mut bytes) = (Accounts::default(), 0);
    database.each_row(SETTINGS, |Row { key, value, .. }| {
        match (&value[..], value[..].try_into().map(u64::from_be_bytes)) {
            ([flag @ (0 | 1)], _) if key == ENABLED => accounts.enabled = *flag == 1,
            (_, Ok(revision)) if key == REVISION => accounts.version = revision.saturating_sub(1),
            // To skip an unknown row could turn authentication off.
            _ => return Err(FileError::Damaged("a setting of authentication is not valid")),
        }
        Ok(())
    })?;
    database.each_row(USERS, |row| {
        let UserRow { name, password, roles, options } = decode(&row, &mut bytes)?;
        ensure(row.key == name, "a user is stored under another name")?;
        let no_password = options.is_some_and(|it| it.no_password);
        accounts.users.push(Account { name, password, no_password, roles, ..Account::default() });
        Ok(())
    })?;
    database.each_row(ROLES, |row| {
        let RoleRow { name, permissions } = decode(&row, &mut bytes)?;
        ensure(row.key == name, "a role is stored under another name")?;
        let convert = |Permission { perm_type, key, range_end }| KeyPermission {
            kind: perm_type,
            key,
            range_end,
        };
        let permissions = permissions.into_iter().map(convert).collect();
        accounts.roles.push(AccountRole { name, permissions });
        Ok(())
    })?;
    Ok(accounts)
}

/// Adds the row's size to `bytes`.
fn decode<M: Message + Default>(row: &Row, bytes: &mut usize) -> Result<M, FileError> {
    *bytes += row.value.len();
    if *bytes > ROWS_BYTES_MAX {
        return Err(FileError::OverLimit(format!(
            "over {ROWS_BYTES_MAX} bytes of users and roles"
        )));
    }
    M::decode(&row.value[..]).map_err(|_| FileError::Damaged("a user or role cannot be decoded"))
}

/// etcd searches a user's roles and a role's permissions by bisection, so they are sorted.
pub(crate) fn write(builder: &mut Builder, accounts: Accounts) {
    builder.put(ENABLED, [u8::from(accounts.enabled)]);
    builder.put(REVISION, accounts.version.saturating_add(1).to_be_bytes());
    builder.end_bucket(SETTINGS);
    let user = |Account { name, password, no_password, mut roles, .. }| {
        roles.sort();
        let options = Some(UserAddOptions { no_password });
        (name.clone(), UserRow { name, password, roles, options }.encode_to_vec())
    };
    let role = |AccountRole { name, mut permissions }| {
        permissions.sort_by(|one, other| one.key.cmp(&other.key));
        let convert =
            |KeyPermission { kind, key, range_end }| Permission { perm_type: kind, key, range_end };
        let permissions = permissions.into_iter().map(convert).collect();
        (name.clone(), RoleRow { name, permissions }.encode_to_vec())
    };
    let users = BTreeMap::from_iter(accounts.users.into_iter().map(user));
    let roles = BTreeMap::from_iter(accounts.roles.into_iter().map(role));
    for (bucket, rows) in [(USERS, users), (ROLES, roles)] {
        rows.into_iter().for_each(|(name, row)| builder.put(name, row));
        builder.end_bucket(bucket);
    }
}
