//! Whether the calls of other nodes' config groups are taken, and whether this node votes.
//!
//! The peer port is open on a node without a cluster too, so that it can be joined, and may have no secret. Whoever reached
//! it could make the node a member of anything, or stop it. So it answers no more than that it is there, until somebody
//! whom the client port has let in has it join a cluster.
//!
//! A member whose log was lost, or replaced by an older one, may have confirmed entries that it no longer has. With its vote a
//! node could lead that lacks them too. So it counts towards no majority (see [`super::tally`]) until it has followed the others
//! up to its own registration.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use super::disk::{Disk, Loaded, Op};
use super::tally::Standing;

/// What other nodes' calls mean to this one. On disk, because it may start anew before they come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) enum Invited {
    /// Nothing: it is in no cluster.
    #[default]
    No,
    /// It is a member, or is to become one.
    Yes,
    /// It is a member that has lost its log, and follows without a vote.
    Again,
    /// It is a member whose log may be older than what it once had.
    Restored,
}

/// See the module.
pub(super) struct Invitation {
    invited: Mutex<Invited>,
    /// `None` once the group has stopped: the thread of the disk ends with the last handle on it.
    disk: Mutex<Option<Disk>>,
    /// This process has caught up, so it no longer matters what its file lacked at the start.
    has_caught_up: AtomicBool,
    /// The reasons for doubt that were logged: at most two per member.
    doubt: Mutex<BTreeSet<String>>,
}

impl Invitation {
    /// As the config group's file has it: a node that has ever taken part needs none.
    pub(super) fn new(disk: Disk, loaded: &Loaded) -> Self {
        let invited = match loaded.invited {
            Invited::No if loaded.has_taken_part() => Invited::Yes,
            invited => invited,
        };
        let invitation = Self {
            invited: Mutex::new(invited),
            disk: Mutex::new(Some(disk)),
            has_caught_up: AtomicBool::new(false),
            doubt: Mutex::default(),
        };
        if invited == Invited::Restored {
            invitation.doubt("it was copied or restored");
        }
        invitation
    }

    /// Calls are taken.
    pub(super) fn holds(&self) -> bool {
        *self.lock() != Invited::No
    }

    /// How far this node can be trusted, as far as it knows its own past.
    pub(super) fn standing(&self) -> Standing {
        match *self.lock() {
            Invited::No | Invited::Yes => Standing::Intact,
            Invited::Restored => Standing::Doubtful,
            Invited::Again => Standing::Lost,
        }
    }

    /// There is a sign that this node's file has gone backwards. Takes effect at once; the disk follows.
    pub(super) fn doubt(&self, reason: &str) {
        let mut invited = self.lock();
        if self.has_caught_up.load(Ordering::Relaxed) || matches!(*invited, Invited::No | Invited::Again) {
            return;
        }
        if std::mem::replace(&mut *invited, Invited::Restored) == Invited::Yes
            && let Some(disk) = &*self.disk.lock().unwrap_or_else(PoisonError::into_inner)
        {
            disk.send(Op::Invited(Invited::Restored, tokio::sync::oneshot::channel().0));
        }
        let mut logged = self.doubt.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.insert(reason.to_owned()) {
            tracing::warn!(
                "this node counts towards no majority of the config group until it has caught up, because its config log may \
                 be out of date: {reason}"
            );
        }
    }

    /// This node has everything that was agreed before its process started.
    pub(super) async fn note_caught_up(&self) -> io::Result<()> {
        self.has_caught_up.store(true, Ordering::Relaxed);
        self.change(Invited::Again, Invited::Yes).await?;
        self.change(Invited::Restored, Invited::Yes).await
    }

    /// Changes it where it is `from`, and returns when the disk knows.
    pub(super) async fn change(&self, from: Invited, to: Invited) -> io::Result<()> {
        if *self.lock() != from {
            return Ok(());
        }
        let disk = self.disk.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let disk = disk.ok_or_else(|| io::Error::other("the config group has stopped"))?;
        disk.write(|done| Op::Invited(to, done)).await?;
        *self.lock() = to;
        Ok(())
    }

    /// Lets the thread of the disk end.
    pub(super) fn close(&self) {
        self.disk.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    fn lock(&self) -> MutexGuard<'_, Invited> {
        self.invited.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
