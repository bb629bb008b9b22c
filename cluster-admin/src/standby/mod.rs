//! `standby`: keeps a second cluster at a recent moment of the first, and promotes it. See `docs/operate/standby.md`.

mod follow;
mod promote;
mod slots;
mod writer;

use std::time::Duration;

use anyhow::{Result, anyhow};
use carousel_client::Address;
use carousel_client::feed::Link;
use carousel_protocol::feed::Sources;
use clap::{ArgGroup, Args};
use serde::Serialize;

use self::slots::{Note, Slots};
use crate::ask::Target;
use crate::loader::{Destination, unix_ms};
use crate::source_access::SourceAccess;
use crate::{Format, Verdict, human, time};

const AFTER_HELP: &str = "\
Examples:
  cluster-admin --node 10.1.0.1:6379 standby --from 10.0.0.1:6379      follow until stopped
  cluster-admin --node 10.1.0.1:6379 standby --status                  the moment that it holds
  cluster-admin --node 10.1.0.1:6379 standby --promote                 after the source is lost
  cluster-admin --node 10.1.0.1:6379 standby --promote --stop-source   a planned switch, which loses nothing

--node, --password and the TLS options without `from` are for the standby. Run the command close to it.
A standby serves reads and refuses writes. --status exits with 3 unless it holds a whole moment.";

/// `standby`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP, group(ArgGroup::new("action").required(true).multiple(true).args(["from", "promote", "status"])))]
pub struct StandbyArgs {
    /// Any node of the source: its address, or a redis:// or rediss:// URL
    #[arg(long, value_name = "HOST:PORT")]
    from: Option<Address>,

    /// Delete ALL keys and function libraries of the standby. Without this, one that has its own is refused
    #[arg(long, conflicts_with_all = ["promote", "status"])]
    replace: bool,

    /// Open the standby for writes, after the last changes that the source can still give
    #[arg(long)]
    promote: bool,

    /// With --promote: first make the source refuse writes, and fail unless all of its writes arrive
    #[arg(long, requires = "promote")]
    stop_source: bool,

    /// With --promote: open a standby that holds no whole moment. With --replace: also delete one that was promoted
    #[arg(long, conflicts_with = "status")]
    force: bool,

    /// Show the moment that the standby holds
    #[arg(long, conflicts_with_all = ["from", "promote"])]
    status: bool,

    /// Print the report of --promote or --status as JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    access: SourceAccess,
}

/// A node, and what it says of its cluster.
struct Cluster {
    target: Target,
    sources: Sources,
}

impl Cluster {
    async fn connect(target: Target) -> Result<Self> {
        // Its errors say what to try.
        target.connect().await?;
        let sources = Link::new(target.node.clone(), &target.connect_options()).sources().await?;
        Ok(Self { target, sources })
    }
}

#[derive(Serialize)]
struct Report {
    /// `none`, `copying`, `standby` or `promoted`.
    state: &'static str,
    source: Option<String>,
    moment_ms: Option<u64>,
    moment: Option<String>,
    /// By this machine's clock.
    age_seconds: Option<f64>,
}

/// `cluster-admin standby`.
///
/// # Errors
/// A cluster cannot be reached or does not fit, or the standby has its own keys.
pub async fn run(target: &Target, args: &StandbyArgs) -> Result<Verdict> {
    let (standby, format) = (Cluster::connect(target.clone()).await?, Format::of(args.json));
    let note = match &args.from {
        _ if args.promote => Some(Box::pin(promote::promote(&standby, args, format)).await?),
        Some(from) => {
            let source = connect_to_source(args, from)
                .await
                .map_err(|error| error.context("cannot read the source"))?;
            return Box::pin(follow::follow(&standby, &source, args)).await.map(|()| Verdict::Good);
        }
        None => Slots::new(&Destination::connect(target).await?).head().await?.note,
    };
    let (node, moment_ms) = (&target.node, note.as_ref().and_then(|note| note.moment_ms));
    let (moment, age) =
        (moment_ms.map(time::show), moment_ms.map(|at| Duration::from_millis(unix_ms().saturating_sub(at))));
    let held = match moment.as_ref().zip(age) {
        Some((moment, age)) => format!("the moment {moment}, {} ago", human::duration(age)),
        None => "no whole moment".into(),
    };
    let (state, line) = match &note {
        None => ("none", format!("{node} is not a standby")),
        Some(Note { is_promoted: true, .. }) => {
            ("promoted", format!("{node} takes writes. It was promoted with {held}"))
        }
        Some(_) => (
            if moment.is_some() { "standby" } else { "copying" },
            format!("{node} is a standby, and holds {held}"),
        ),
    };
    format.text(line);
    let source = note.and_then(|note| note.addresses.into_iter().next());
    format.json(&Report {
        state,
        source,
        moment_ms,
        moment,
        age_seconds: age.map(|age| age.as_secs_f64()),
    })?;
    Ok(if args.promote || state == "standby" { Verdict::Good } else { Verdict::Bad })
}

fn refused(error: anyhow::Error) -> anyhow::Error {
    anyhow!("{error:#}. Nothing was changed")
}

/// A hint in the error names the options of the source, not those of the standby.
async fn connect_to_source(args: &StandbyArgs, node: &Address) -> Result<Cluster> {
    let hint = |text: String| {
        text.replace("--password or CAROUSEL_PASSWORD", "--from-password or CAROUSEL_FROM_PASSWORD")
    };
    Cluster::connect(args.access.at(node)?).await.map_err(|error| anyhow!(hint(format!("{error:#}"))))
}
