//! Choosing the runtime at start.

use crate::epoll::Epoll;
#[cfg(feature = "glommio")]
use crate::glommio;
use crate::uring::UringUnavailable;
use crate::{Runtime, RuntimeKind, uring};

impl RuntimeKind {
    /// See [`Runtime::name`].
    pub fn name(self) -> &'static str {
        match self {
            Self::Uring => uring::Uring::name(),
            Self::Epoll => Epoll::name(),
            #[cfg(feature = "glommio")]
            Self::Glommio => glommio::Glommio::name(),
        }
    }
}

/// The outcome of [`RuntimeChoice::select`].
#[derive(Debug)]
pub struct Selected {
    /// What to start.
    pub kind: RuntimeKind,
    /// Why, as one line for the log.
    pub reason: String,
}

/// The runtime that was asked for cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum SelectError {
    /// `--runtime uring` does not work here.
    #[error("--runtime uring: {0}; use --runtime auto or epoll to run without it")]
    Uring(#[from] UringUnavailable),
    /// `--runtime glommio` does not work here.
    #[cfg(feature = "glommio")]
    #[error("--runtime glommio: {0}; or use --runtime auto or epoll")]
    Glommio(#[from] glommio::GlommioUnavailable),
    /// The program has no such runtime.
    #[cfg(not(feature = "glommio"))]
    #[error(
        "--runtime glommio: this program was built without it; build one with `cargo build --release -p carousel-server --features glommio`, or \
         use --runtime auto"
    )]
    NotBuilt,
}

/// Which runtime drives the shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RuntimeChoice {
    /// io_uring where the kernel allows it, else epoll.
    Auto,
    /// io_uring; the start fails without it.
    Uring,
    /// epoll.
    Epoll,
    /// glommio, on io_uring, in a program that was built with it.
    Glommio,
}

impl RuntimeChoice {
    /// All values, in the order of [`Self::NAMES`].
    pub const ALL: &'static [Self] = &[Self::Auto, Self::Uring, Self::Epoll, Self::Glommio];
    /// Their names in settings.
    pub const NAMES: &'static [&'static str] = &["auto", "uring", "epoll", "glommio"];

    /// Its name in settings.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// Decides by trying out what is asked for; epoll needs no trial.
    ///
    /// Errors: what is asked for does not work, or is not in this program.
    pub fn select(self) -> Result<Selected, SelectError> {
        let (kind, reason) = match self {
            Self::Epoll => (RuntimeKind::Epoll, "using epoll".to_owned()),
            Self::Uring => {
                uring::probe()?;
                (RuntimeKind::Uring, "using io_uring".to_owned())
            }
            #[cfg(feature = "glommio")]
            Self::Glommio => {
                glommio::probe()?;
                (RuntimeKind::Glommio, "using glommio".to_owned())
            }
            #[cfg(not(feature = "glommio"))]
            Self::Glommio => return Err(SelectError::NotBuilt),
            Self::Auto => match uring::probe() {
                Ok(()) => (RuntimeKind::Uring, "using io_uring".to_owned()),
                Err(refusal) => return self.without_uring(refusal),
            },
        };
        Ok(Selected { kind, reason })
    }

    /// Decides again after io_uring has failed: `auto` falls back to epoll.
    ///
    /// Errors: any other choice.
    pub fn without_uring(self, refusal: UringUnavailable) -> Result<Selected, SelectError> {
        match self {
            Self::Auto => {
                Ok(Selected { kind: RuntimeKind::Epoll, reason: format!("using epoll ({refusal})") })
            }
            Self::Uring | Self::Epoll | Self::Glommio => Err(refusal.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epoll_is_chosen_without_trying_io_uring() {
        let selected = RuntimeChoice::Epoll.select().unwrap();
        assert_eq!(selected.kind, RuntimeKind::Epoll);
        assert_eq!(selected.reason, "using epoll");
    }

    #[test]
    fn auto_agrees_with_the_probe() {
        let selected = RuntimeChoice::Auto.select().unwrap();
        match uring::probe() {
            Ok(()) => assert_eq!(selected.kind, RuntimeKind::Uring),
            Err(refusal) => {
                assert_eq!(selected.kind, RuntimeKind::Epoll);
                assert!(selected.reason.contains(&refusal.to_string()), "{}", selected.reason);
            }
        }
    }

    #[cfg(not(feature = "glommio"))]
    #[test]
    fn a_runtime_that_is_not_in_the_program_is_refused_with_how_to_get_it() {
        let refusal = RuntimeChoice::Glommio.select().unwrap_err().to_string();
        assert!(refusal.contains("--features glommio"), "{refusal}");
    }

    #[cfg(feature = "glommio")]
    #[test]
    fn glommio_agrees_with_its_probe() {
        match (RuntimeChoice::Glommio.select(), glommio::probe()) {
            (Ok(selected), Ok(())) => assert_eq!(selected.kind, RuntimeKind::Glommio),
            (Err(refusal), Err(why)) => assert!(refusal.to_string().contains(&why.to_string()), "{refusal}"),
            (selected, probed) => panic!("{selected:?}, but {probed:?}"),
        }
    }
}
