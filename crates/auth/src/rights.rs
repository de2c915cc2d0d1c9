//! The rights of one user.

use std::fmt;
use std::sync::OnceLock;

use cribwork_proto::cribwork::security::{Grant, Right, Space};
use cribwork_proto::keyspace::Scope;
use cribwork_types::KeyRange;

/// What a call does with keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It returns them or their values.
    Read,
    /// It changes or locks them, and may read them too.
    Write,
}

/// What a refused call lacked. It holds no key, so that a refusal can be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// An existing user.
    User,
    /// A right on keys.
    Keys(Access, Space),
    /// The right to write every key that a lock names.
    Lock,
    /// A cluster right.
    Cluster(Right),
    /// A node's identity.
    Node,
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Need::User => f.write_str("has no access to this cluster"),
            Need::Keys(access, space) => {
                let verb = if *access == Access::Read { "read" } else { "write" };
                let space = space.as_str_name().trim_start_matches("SPACE_").to_ascii_lowercase();
                write!(f, "may not {verb} these {space} keys")
            }
            Need::Lock => f.write_str("may not change a lock that names keys outside its rights"),
            Need::Cluster(right) => {
                let name = right.as_str_name().trim_start_matches("RIGHT_");
                write!(f, "lacks the right {}", name.to_ascii_lowercase())
            }
            Need::Node => f.write_str("is not a node"),
        }
    }
}

/// Intervals in key order, no two of which overlap or touch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Intervals(pub(crate) Vec<KeyRange>);

impl Intervals {
    pub(crate) fn union(mut parts: Vec<KeyRange>) -> Self {
        parts.retain(|part| !part.is_empty());
        parts.sort_by(|one, other| one.start.cmp(&other.start));
        let mut merged: Vec<KeyRange> = Vec::new();
        for part in parts {
            match merged.last_mut() {
                Some(last) if last.end.is_empty() => {}
                Some(last) if part.start <= last.end => {
                    if part.end.is_empty() || part.end > last.end {
                        last.end = part.end;
                    }
                }
                _ => merged.push(part),
            }
        }
        Self(merged)
    }

    /// The last interval that starts at or before `key`.
    pub(crate) fn at(&self, key: &[u8]) -> Option<&KeyRange> {
        self.0[..self.0.partition_point(|interval| interval.start <= key)].last()
    }
}

/// The union of a user's grants.
#[derive(Debug)]
pub struct Rights {
    /// By [`Access`].
    raw: [Intervals; 2],
    txn: [Intervals; 2],
    etcd: [Intervals; 2],
    keyspaces: [Intervals; 2],
    cluster: Vec<Right>,
    /// For [`Scope::Keyspace`] and [`Scope::All`], built on first use.
    scoped: [OnceLock<Box<Rights>>; 2],
}

impl Rights {
    /// Unites `grants`. A grant that only a later build knows gives nothing.
    pub fn of(grants: &[Grant]) -> Self {
        let intervals = |space: Space, rights: &[Right]| {
            let given =
                grants.iter().filter(|it| it.space() == space && rights.contains(&it.right()));
            Intervals::union(
                given.map(|it| KeyRange::new(it.start.clone(), it.end.clone())).collect(),
            )
        };
        let of_space = |space| {
            [intervals(space, &[Right::Read, Right::Write]), intervals(space, &[Right::Write])]
        };
        let included = |grant: &Grant| match grant.right() {
            Right::Admin => &[Right::Admin, Right::Operate, Right::Hold, Right::Monitor][..],
            Right::Operate => &[Right::Operate, Right::Monitor],
            Right::Hold => &[Right::Hold],
            Right::Monitor => &[Right::Monitor],
            Right::Unspecified | Right::Read | Right::Write => &[],
        };
        let mut cluster: Vec<Right> = grants.iter().flat_map(included).copied().collect();
        cluster.sort_unstable();
        cluster.dedup();
        let [raw, txn, etcd] = [Space::Raw, Space::Txn, Space::Etcd].map(of_space);
        let keyspaces = of_space(Space::Keyspace);
        Self { raw, txn, etcd, keyspaces, cluster, scoped: Default::default() }
    }

    /// These rights as they apply to the raw and transactional keys of a request in `scope`. A grant on V1 keys gives
    /// nothing in a keyspace. A request that sees both kinds needs it, and the same right on all keyspaces.
    #[doc(hidden)]
    pub fn in_scope(&self, scope: Scope) -> &Self {
        let slot = match scope {
            Scope::V1 => return self,
            Scope::Keyspace => &self.scoped[0],
            Scope::All => &self.scoped[1],
        };
        let project = |own: &[Intervals; 2]| {
            [Access::Read, Access::Write].map(|access| {
                let granted = &self.keyspaces[access as usize];
                match scope {
                    Scope::Keyspace => granted.clone(),
                    _ if granted.0 == [KeyRange::all()] => own[access as usize].clone(),
                    _ => Intervals::default(),
                }
            })
        };
        slot.get_or_init(|| {
            let (raw, txn) = (project(&self.raw), project(&self.txn));
            Box::new(Self { raw, txn, cluster: self.cluster.clone(), ..Self::of(&[]) })
        })
    }

    fn granted(&self, access: Access, space: Space) -> &Intervals {
        static NONE: Intervals = Intervals(Vec::new());
        match space {
            Space::Raw => &self.raw[access as usize],
            Space::Txn => &self.txn[access as usize],
            Space::Etcd => &self.etcd[access as usize],
            Space::Keyspace => &self.keyspaces[access as usize],
            Space::Unspecified => &NONE,
        }
    }

    /// The granted intervals, in key order.
    pub fn intervals(&self, access: Access, space: Space) -> &[KeyRange] {
        &self.granted(access, space).0
    }

    /// True if `key` is granted.
    pub fn allows(&self, access: Access, space: Space, key: &[u8]) -> bool {
        self.granted(access, space).at(key).is_some_and(|interval| interval.contains(key))
    }

    /// Checks that all `keys` are granted.
    ///
    /// # Errors
    /// The missing right, as for the other checks.
    pub fn check_keys<K: AsRef<[u8]>>(
        &self,
        access: Access,
        space: Space,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<(), Need> {
        let mut keys = keys.into_iter();
        let allowed = keys.all(|key| self.allows(access, space, key.as_ref()));
        allowed.then_some(()).ok_or(Need::Keys(access, space))
    }

    /// Checks that every key from `start` up to `end` is granted; an empty `end` means no bound. An interval without
    /// keys must lie in a granted one or at its end, where the last page of a scan may begin.
    pub fn check_span(
        &self,
        access: Access,
        space: Space,
        start: &[u8],
        end: &[u8],
    ) -> Result<(), Need> {
        let covers =
            |it: &KeyRange| it.end.is_empty() || (!end.is_empty() && it.end >= start.max(end));
        let allowed = self.granted(access, space).at(start).is_some_and(covers);
        allowed.then_some(()).ok_or(Need::Keys(access, space))
    }

    /// Checks a cluster right.
    pub fn check_cluster(&self, right: Right) -> Result<(), Need> {
        self.cluster.contains(&right).then_some(()).ok_or(Need::Cluster(right))
    }
}
