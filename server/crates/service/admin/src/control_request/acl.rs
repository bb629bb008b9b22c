//! The subcommands of `ACL` that change or save the users.

use std::fmt;

use carousel_acl::{DEFAULT_USER, user_name};
use carousel_cluster::limits::USERS_BYTES_MAX;
use carousel_protocol::resp::Argv;

use super::is;

/// A request about the users. Its `Debug` form leaves out the rules, which contain passwords.
#[derive(Clone, PartialEq, Eq)]
pub enum AclRequest {
    /// `ACL SETUSER name rule...`
    SetUser(String, Vec<Vec<u8>>),
    /// `ACL DELUSER name...`
    DeleteUsers(Vec<String>),
    /// `ACL LOAD`
    Load,
    /// `ACL SAVE`
    Save,
}

impl AclRequest {
    /// The subcommand and its arity have been checked.
    pub(super) fn parse(argv: Argv<'_>) -> Result<Self, String> {
        let sub = argv.get(1);
        let args = argv.skip(2);
        if args.iter().map(<[u8]>::len).sum::<usize>() > USERS_BYTES_MAX {
            return Err(format!("ERR all users together may take at most {USERS_BYTES_MAX} bytes"));
        }
        if is(sub, "SETUSER") {
            let name = user_name(args.get(0)).map_err(|why| format!("ERR {why}"))?;
            Ok(Self::SetUser(name.into(), args.iter().skip(1).map(Vec::from).collect()))
        } else if !is(sub, "DELUSER") {
            Ok(if is(sub, "LOAD") { Self::Load } else { Self::Save })
        } else if args.iter().any(|name| name == DEFAULT_USER.as_bytes()) {
            Err("ERR The 'default' user cannot be removed".into())
        } else {
            Ok(Self::DeleteUsers(
                args.iter().filter_map(|name| user_name(name).ok()).map(String::from).collect(),
            ))
        }
    }
}

impl fmt::Debug for AclRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SetUser(name, _) => write!(f, "SetUser({name:?}, ..)"),
            Self::DeleteUsers(names) => write!(f, "DeleteUsers({names:?})"),
            Self::Load => f.write_str("Load"),
            Self::Save => f.write_str("Save"),
        }
    }
}
