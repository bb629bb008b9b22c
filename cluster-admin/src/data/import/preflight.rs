//! Checks a running source before the target is changed.

use anyhow::{Context, Result, bail, ensure};
use carousel_client::feed::Link;
use carousel_client::{Address, Reply};

use super::indexes::Listing;
use super::scan::Scan;
use super::shared::Import;
use super::slots::Role;
use super::source::{Client, Primary, Product, Source};
use crate::connect::code::Code;
use crate::connect::wire::{info_field, keys_by_database};
use crate::data::loader::{Destination, unix_ms};
use crate::data::standby;

const CLOCK_DIFFERENCE_MS_MAX: u64 = 2000;

/// A key that only a user with access to all keys may read.
const ARBITRARY_KEY: &[u8] = b"\x01";

/// Fails if the source is a node of the target, under any address or port.
pub(super) async fn check_distinct(destination: &Destination, source: &Source) -> Result<()> {
    if source.product != Product::Carousel {
        return Ok(());
    }
    let node = &source.seed.node;
    let info = source.client(node).await?.ask(&[b"INFO", b"server"]).await?;
    let agrees = |other: &Reply, field| {
        info_field(&info, field).is_some_and(|own| info_field(other, field) == Some(own))
    };
    let primaries = destination.on_each_primary(&[b"INFO", b"server"]).await?;
    let members = destination.member_infos(b"server").await;
    let is_member = primaries.iter().chain(members.iter().flatten()).any(|member| agrees(member, "run_id"));
    // A cluster that was started from copies of the target's disks has its id too, so the id decides only in doubt.
    let is_in_doubt = members.is_empty() || members.iter().any(Result::is_err);
    let has_same_id = primaries.iter().any(|primary| agrees(primary, "carousel_cluster_id"));
    if is_member || is_in_doubt && has_same_id {
        bail!("{node} is both the source and the target: --from and --node name the same cluster");
    }
    Ok(())
}

/// Fails if the copy is bound to fail, and warns of what it leaves out.
pub(super) async fn check(import: &Import, source: &Source, primaries: &[Primary]) -> Result<()> {
    let began_ms = unix_ms();
    for info in import.destination.on_each_primary(&[b"INFO", b"server"]).await? {
        warn_of_clock(import, "target", &info, began_ms);
    }
    if !source.is_cluster {
        warn_of_cluster_mode(import, import.destination.info_for_applications());
    }
    for primary in primaries {
        let checked = Box::pin(check_primary(import, source, primary)).await;
        checked.with_context(|| format!("the source {}", primary.node))?;
    }
    if !import.was_empty {
        Box::pin(check_not_standby(&import.destination, source)).await?;
        Box::pin(check_indexes(import, source)).await?;
    }
    if source.product == Product::Carousel {
        warn_of_modes(import, source).await;
    }
    Box::pin(super::settings::compare(import, source.client(&primaries[0].node).await?)).await?;
    warn_of_users(import, source, &primaries[0].node).await
}

/// A standby of the target would copy the deletion of the target's keys.
async fn check_not_standby(destination: &Destination, source: &Source) -> Result<()> {
    if source.product != Product::Carousel {
        return Ok(());
    }
    let node = &source.seed.node;
    match Box::pin(standby::follows(&source.seed, destination.seed())).await {
        Ok(true) => bail!(
            "{node} is a standby of the target, so it would copy the deletion of the target's keys. Promote it first"
        ),
        Err(error) if has_feed_reader(destination).await => bail!(
            "{node} may be a standby of the target, whose changes are being read, and the check failed: {error:#}. The \
             source's user needs +carousel|standby for it"
        ),
        Ok(false) | Err(_) => Ok(()),
    }
}

async fn has_feed_reader(destination: &Destination) -> bool {
    let lists = destination.on_each_primary(&[b"CLIENT", b"LIST"]).await.unwrap_or_default();
    lists.iter().filter_map(Reply::as_str).any(|list| list.contains(" cmd=carousel|feed "))
}

async fn check_indexes(import: &Import, source: &Source) -> Result<()> {
    let Some(database) = Listing::read(source).await?.database_max() else { return Ok(()) };
    import.check_database(database.into()).await?;
    import.destination.check_allowed(&["CAROUSEL INDEXES", "CAROUSEL SETINDEXES definitions"]).await
}

async fn check_primary(import: &Import, source: &Source, primary: &Primary) -> Result<()> {
    let began_ms = unix_ms();
    let mut client = source.client(&primary.node).await?;
    let info = client.ask(&[b"INFO"]).await?;
    warn_of_clock(import, "source", &info, began_ms);
    if import.options.follow
        && !source.is_cluster
        && let (Some(host), Some(port)) = (info_field(&info, "master_host"), info_field(&info, "master_port"))
    {
        bail!("it is a replica, and --follow needs its primary, {host}:{port}");
    }
    if import.was_empty {
        return Ok(());
    }
    // The first primary that delivers empties the whole target, so each must be known to deliver before that.
    ensure!(
        info_field(&info, "master_link_status") != Some("down") || !keys_by_database(&info).is_empty(),
        "it has no keys, and is cut off from its primary or its cluster"
    );
    ensure!(
        import.options.follow || client.role().await? != Role::Migrating,
        "its slots are migrating. Let that finish, and import again"
    );
    let mut scan = Scan::new(source, primary).await?;
    import.check_database(scan.database_max()).await?;
    if !import.options.scan {
        let Some(text) = refusal_of_psync(source.client(&primary.node).await?).await else { return Ok(()) };
        ensure!(
            !import.options.follow,
            "--follow needs PSYNC, which it refuses ({text}). Import without --follow"
        );
    }
    scan.check_start().await?;
    if client.wire.call(&[b"DUMP", ARBITRARY_KEY]).await?.as_error().map(Code::of) == Some(Code::NoPerm) {
        import.view.event(&format!("{}: checking that the user may read every key", primary.node));
        while scan.next().await?.is_some() {}
    }
    Ok(())
}

/// The offset is no number, so a server that allows replication rejects the request instead of making a snapshot.
async fn refusal_of_psync(mut client: Client) -> Option<String> {
    let reply = client.wire.call(&[b"PSYNC", b"?", b"none"]).await.ok()?;
    reply.as_error().filter(|text| Code::forbids_command(text)).map(String::from)
}

/// The server has read its clock at some time since `asked_ms`.
fn warn_of_clock(import: &Import, whose: &str, info: &Reply, asked_ms: u64) {
    let expected = asked_ms.saturating_sub(CLOCK_DIFFERENCE_MS_MAX)..=unix_ms() + CLOCK_DIFFERENCE_MS_MAX;
    let time_us = info_field(info, "server_time_usec").and_then(|text| text.parse::<u64>().ok());
    if time_us.is_some_and(|time_us| !expected.contains(&(time_us / 1000))) {
        import.note(format!(
            "the clock of the {whose} differs from this machine's, so keys may expire early or late"
        ));
    }
}

/// Many products ask the server for its mode, and use only database 0 of a cluster.
fn warn_of_cluster_mode(import: &Import, target_info: &Reply) {
    if info_field(target_info, "redis_mode") != Some("cluster") {
        return;
    }
    let cure = match info_field(target_info, "carousel_cluster_id") {
        Some(_) => {
            "Run `cluster-admin mode standalone`, or set `proxy-port` on its nodes and connect applications there"
        }
        None => "Start it with `cluster-enabled no`, or connect applications to its `proxy-port`",
    };
    import.note(format!(
        "the source is a standalone server, but the target reports a cluster, so applications may switch to cluster mode. {cure}"
    ));
}

async fn warn_of_modes(import: &Import, source: &Source) {
    let Ok(theirs) = Link::new(source.seed.node.clone(), &source.seed.connect_options()).sources().await
    else {
        return;
    };
    let Some(ours) = import.destination.sources().await.filter(|ours| ours.nodes.len() > 1) else { return };
    let changed = theirs.homes.keys().filter(|number| !ours.homes.contains_key(number));
    let numbers: Vec<_> = changed.map(u16::to_string).collect();
    if !numbers.is_empty() {
        import.note(format!(
            "some databases are unsharded in the source and sharded in the target. To keep their mode, run \
             `cluster-admin database unshard {}`",
            numbers.join(" ")
        ));
    }
}

async fn warn_of_users(import: &Import, source: &Source, node: &Address) -> Result<()> {
    let theirs = source.client(node).await?.wire.call(&[b"ACL", b"USERS"]).await?;
    if theirs.as_error().map(Code::of) == Some(Code::NoPerm) {
        import.note("users are not imported, and the source refuses to list them (ACL USERS)".into());
    }
    let mut missing: Vec<_> = user_names(&theirs).filter(|name| *name != "default").collect();
    if !missing.is_empty() {
        let ours = import.destination.call(&[b"ACL", b"USERS"]).await?;
        missing.retain(|name| !user_names(&ours).any(|own| own == *name));
    }
    if !missing.is_empty() {
        import.note(format!("users are not imported. Create these with ACL SETUSER: {}", missing.join(", ")));
    }
    Ok(())
}

fn user_names(reply: &Reply) -> impl Iterator<Item = &str> {
    reply.as_array().unwrap_or_default().iter().filter_map(Reply::as_str)
}
