//! What a server's words mean. Commands decide by a [`Code`], and show the text.
//!
//! The first word of an error reply is its code. Redis and released Carousel nodes use `ERR` for several conditions that
//! this program must tell apart, so those are recognised here by a phrase.

use carousel_protocol::admin::Stopped;

/// Why a server has refused a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Code {
    ProtectedMode,
    NoAuth,
    WrongPass,
    /// `AUTH` has failed for another reason, such as a server without a password.
    BadLogin,
    NoPerm,
    Loading,
    /// A script is running.
    Busy,
    MaxClients,
    UnknownCommand,
    UnknownSubcommand,
    ClusterDisabled,
    NoCluster,
    /// The database is served only on the proxy port.
    Unsharded,
    Other,
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Refused {
    code: Code,
    message: String,
}

impl Code {
    /// The code of an error reply.
    pub fn of(reply: &str) -> Self {
        match reply.split(' ').next().unwrap_or_default() {
            "DENIED" => Self::ProtectedMode,
            "NOAUTH" => Self::NoAuth,
            "WRONGPASS" => Self::WrongPass,
            "NOPERM" => Self::NoPerm,
            "BUSY" => Self::Busy,
            "LOADING" => Self::Loading,
            // Only the start counts for these: a node may quote the reply of another server.
            _ if reply.to_lowercase().starts_with("err unknown command") => Self::UnknownCommand,
            _ if reply.starts_with("ERR unknown subcommand") => Self::UnknownSubcommand,
            _ if reply.contains("max number of clients") => Self::MaxClients,
            _ if reply.contains("cluster support disabled") => Self::ClusterDisabled,
            _ if reply.contains("in no cluster") => Self::NoCluster,
            _ if reply.contains("is unsharded") => Self::Unsharded,
            _ if reply.contains("AUTH") => Self::BadLogin,
            _ => Self::Other,
        }
    }

    /// Whether an error reply refuses a command as such, and not its keys or arguments.
    pub fn forbids_command(reply: &str) -> bool {
        match Self::of(reply) {
            Self::UnknownCommand => true,
            Self::NoPerm => reply.contains("to run the"),
            _ => false,
        }
    }

    /// Whether a server has refused the password, or wants one.
    pub fn is_refused_login(self) -> bool {
        matches!(self, Self::WrongPass | Self::NoAuth)
    }

    /// An error that shows `message` and keeps this code.
    pub fn error(self, message: impl Into<String>) -> anyhow::Error {
        Refused { code: self, message: message.into() }.into()
    }

    /// The code that [`Self::error`] has given an error, under any context.
    pub fn behind(error: &anyhow::Error) -> Self {
        error.downcast_ref::<Refused>().map_or(Self::Other, |refused| refused.code)
    }
}

/// Whether an operator has ended the plan.
pub fn is_cancelled(plan: &Stopped) -> bool {
    plan.reason.contains("cancelled")
}

/// Whether a note of `CAROUSEL CREATE` is true only until the first rebalance ends.
pub fn is_about_first_rebalance(note: &str) -> bool {
    note.contains("a rebalance is copying them")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_of_a_reply_survives_other_words_and_context() {
        for (reply, code) in [
            ("WRONGPASS invalid username-password pair", Code::WrongPass),
            ("ERR unknown command 'AUTH', with args beginning with: 'NOAUTH'", Code::UnknownCommand),
            ("ERR this node is in no cluster: run 'create' first", Code::NoCluster),
            ("ERR Database 1 is unsharded, so it is served only on the proxy port", Code::Unsharded),
            ("ERR h:1 is not a Carousel node: it answered 'ERR unknown command'", Code::Other),
        ] {
            assert_eq!(Code::behind(&Code::of(reply).error("refused").context("cannot")), code, "{reply}");
        }
    }
}
