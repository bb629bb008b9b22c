//! Executes a command that is neither relayed nor part of a transaction, after all earlier requests have ended. Most need several nodes.

use std::collections::BTreeSet;

use carousel_admin::counts_cluster_keys;
use carousel_cluster::SlotMask;
use carousel_protocol::ShardId;
use carousel_protocol::command_table::CommandId;
use carousel_shard::command::{Caller, OwnedCommand};
use futures::FutureExt as _;

use super::replicas::with_write_quorum;
use super::requester::Requester;
use crate::execute::each_shard;
use crate::execute::session::execute_in_session;
use crate::plan::{Apart, Listing};

/// Executes a request, and returns its reply.
pub(super) async fn execute(requester: &mut Requester, command: &OwnedCommand, apart: Apart) -> Vec<u8> {
    if !apart.uses_layout() {
        return execute_as(requester, command, apart, false).await;
    }
    // After `CLIENT FORWARD ON`, the client port also serves a database that is not sharded.
    let command = OwnedCommand::of_caller(requester.routed_caller(), command.spec, command.argv());
    execute_as(requester, &command, apart, false).await
}

/// As [`execute`], for a command of a relayed `EXEC`.
pub(super) async fn execute_queued(
    requester: &mut Requester,
    command: &OwnedCommand,
    apart: Apart,
) -> Vec<u8> {
    execute_as(requester, command, apart, true).await
}

async fn execute_as(
    requester: &mut Requester,
    command: &OwnedCommand,
    apart: Apart,
    is_queued: bool,
) -> Vec<u8> {
    let router = requester.router.clone();
    let caller = requester.routed_caller();
    match apart {
        Apart::Batch => {
            let caller = Caller { client: requester.author().unwrap_or(0), ..caller };
            with_write_quorum(requester, command, Box::pin(router.execute_batch(caller, command))).await
        }
        Apart::AllKeys(listing) => {
            let slots = listed_slots(requester, listing);
            with_write_quorum(
                requester,
                command,
                Box::pin(router.execute_on_all(command, caller.version, &slots)),
            )
            .await
        }
        Apart::FlushHome => {
            let execution = router.execute_all([command.clone()].into_iter()).map(|replies| replies.concat());
            with_write_quorum(requester, command, Box::pin(execution)).await
        }
        Apart::Search => router.execute_search(caller, command).await,
        Apart::EveryNode => router.execute_on_nodes(command, &mut requester.session).await,
        Apart::Scoped(scoped) => {
            Box::pin(router.execute_scoped(scoped, command, &mut requester.session, is_queued)).await
        }
        Apart::Publish => router.publish(command, None).await,
        Apart::Subscribe => {
            if !router.is_listening() {
                router.listen().await;
            }
            in_session(requester, command)
        }
        Apart::Track => {
            let _stand_in = Box::pin(router.find_receiver(command.argv())).await;
            let reply = in_session(requester, command);
            if requester.session.tracking.is_some() {
                router.follow_changes().await;
            }
            reply
        }
        Apart::Report => {
            if command.spec.id == CommandId::Info && counts_cluster_keys(command.argv(), &requester.session) {
                Box::pin(router.refresh_key_counts()).await;
            }
            each_shard::publish_metrics(&requester.handle).await;
            in_session(requester, command)
        }
        Apart::Session => in_session(requester, command),
    }
}

/// The reply to a command on the session that waits for nothing.
pub(super) fn in_session(requester: &mut Requester, command: &OwnedCommand) -> Vec<u8> {
    let Requester { handle, session, .. } = requester;
    let mut reply = Vec::new();
    execute_in_session(command, session, handle, &mut reply, handle.now());
    reply
}

fn listed_slots(requester: &Requester, listing: Listing) -> SlotMask {
    let handle = &requester.handle;
    let covered = handle.node.scans.covered_slots();
    let map = handle.node.map();
    let state = &map.state;
    let own_primary = || map.primary_of_replica(map.me).unwrap_or(map.me);
    match listing {
        Listing::All => SlotMask::all(),
        Listing::Scanned => {
            let only_shard = requester.kind().only_shard();
            let all = state.slots_led_by(map.me).chain(covered.iter());
            all.filter(|slot| only_shard.is_none_or(|only| handle.owner(*slot) == only)).collect()
        }
        Listing::OfOwnPrimary => {
            let primary = own_primary();
            let shards = state.shard_ports_of(primary).map_or(1, |ports| ports.count);
            state.slots_led_by(primary).filter(|slot| ShardId::of_slot(*slot, shards) == ShardId(0)).collect()
        }
        Listing::OfCopiedPrimaries => {
            let copied = state.slots.runs().iter().filter(|run| run.replicas[1..].contains(&map.me));
            let primaries: BTreeSet<_> = copied.map(|run| run.primary()).chain([own_primary()]).collect();
            primaries.into_iter().flat_map(|primary| state.slots_led_by(primary)).collect()
        }
    }
}
