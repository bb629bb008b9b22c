//! Starts that are refused for good: tried again without a change, they would end the same.

use carousel_raft::OpenError;
use carousel_runtime::SelectError;
use carousel_settings::SettingsError;
use carousel_wal::{DataDirError, RecoverError};

/// What the process exits with then, so that a supervisor can tell them from failures that may pass, which are 1. It is
/// `EX_CONFIG` of sysexits.h.
pub const REFUSED: u8 = 78;

/// What the process exits with after `error`.
pub fn exit_code(error: &anyhow::Error) -> u8 {
    let is_final = error.is::<SettingsError>()
        || error.is::<SelectError>()
        || error.downcast_ref::<DataDirError>().is_some_and(DataDirError::is_final)
        || error.downcast_ref::<RecoverError>().is_some_and(RecoverError::is_final)
        || error.downcast_ref::<OpenError>().is_some_and(OpenError::is_final);
    if is_final { REFUSED } else { 1 }
}

/// For a panic hook: the refusal to report instead, if a damaged file has caused this thread's panic. A member moves the
/// file aside and restarts, so this does not return then.
pub fn behind_panic(panic: &std::panic::PanicHookInfo<'_>) -> Option<anyhow::Error> {
    let error = carousel_raft::damage_behind_panic(&panic.payload_as_str().unwrap_or("unreadable"))?;
    if crate::healing::repair::move_config_aside(&error) {
        return match crate::startup::restart::Restart::prepare(None) {
            Ok(restart) => restart.execute(),
            Err(why) => Some(anyhow::anyhow!("this node cannot restart itself ({why:#}): start it again")),
        };
    }
    Some(error.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_final_and_a_full_disk_is_not() {
        let damaged = RecoverError::Damaged { file: "f".into(), offset: 7 };
        assert_eq!(exit_code(&anyhow::Error::from(damaged).context("shard 1")), REFUSED);
        let full = DataDirError::Io { path: "d".into(), error: std::io::ErrorKind::StorageFull.into() };
        assert_eq!(exit_code(&full.into()), 1);
        assert_eq!(exit_code(&anyhow::anyhow!("port 1 is in use")), 1);
    }
}
