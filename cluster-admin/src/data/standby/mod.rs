//! `standby`: keeps a second cluster at a recent moment of the first, and promotes it. See `docs/operate/standby.md`.

mod difference;
mod follow;
mod loss;
mod promote;
mod slots;
mod stop;
mod writer;

use std::time::Duration;

use anyhow::{Result, anyhow};
use carousel_client::Address;
use carousel_client::feed::Link;
use carousel_protocol::feed::Sources;
use clap::{ArgGroup, Args};
use serde::Serialize;

use self::slots::{Note, Slots};
pub(super) use self::stop::{Stopper, is_stopped};
use crate::connect::ask::Target;
use crate::data::loader::{Destination, unix_ms};
use crate::data::source_access::SourceAccess;
use crate::{Format, Verdict, human, time};

const AFTER_HELP: &str = "\
Examples:
  cluster-admin --node 10.1.0.1:6379 standby --from 10.0.0.1:6379      follow until stopped
  cluster-admin --node 10.1.0.1:6379 standby --status                  the moment that it holds
  cluster-admin --node 10.1.0.1:6379 standby --promote                 after the source is lost
  cluster-admin --node 10.1.0.1:6379 standby --promote --stop-source   a planned switch, which loses nothing

--node, --password and the TLS options without `from` are for the standby. Run the command close to it.
A standby serves reads and refuses writes. --status exits with 3 unless it holds a whole moment and gets new ones.";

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

    /// After the source has lost data: delete the standby's keys, and copy the source as it is. The refusal names the code
    #[arg(long, value_name = "CODE", conflicts_with_all = ["promote", "status"])]
    accept_loss: Option<String>,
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

    /// With --status: a standby whose moment is older than this, and gets no new one, has stalled
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = time::parse_duration)]
    max_age: Duration,
    /// Print the report of --promote or --status as JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    access: SourceAccess,
}

/// A node, and what it says of its cluster.
pub(super) struct Cluster {
    pub(super) target: Target,
    pub(super) sources: Sources,
}

impl Cluster {
    pub(super) async fn connect(target: Target) -> Result<Self> {
        // Its errors say what to try.
        target.connect().await?;
        let sources = Link::new(target.node.clone(), &target.connect_options()).sources().await?;
        Ok(Self { target, sources })
    }

    /// The sum of a figure over all nodes, as of now. One that does not give it counts as the mean of the others.
    pub(super) async fn total(&self, figure: fn(&Sources) -> Option<u64>) -> Option<u64> {
        let seed = &self.target.node;
        let options = self.target.connect_options();
        let ask = async |node: Address| Link::new(node, &options).sources().await.ok();
        let nodes = ask(seed.clone()).await.unwrap_or_else(|| self.sources.clone()).nodes;
        let address = |node: &String| {
            node.parse::<Address>().map_or_else(|_| seed.clone(), |node| node.with_access_of(seed))
        };
        let answers = futures::future::join_all(nodes.keys().map(|node| ask(address(node)))).await;
        let known: Vec<_> = answers.iter().flatten().filter_map(figure).collect();
        Some(known.iter().sum::<u64>().checked_div(known.len() as u64)? * nodes.len() as u64)
    }

    /// Whether its memory is known to be enough for the keys of `source`.
    async fn can_hold(&self, source: &Self) -> bool {
        let needed = source.total(|node| node.bytes).await;
        let limit = self.total(|node| node.bytes_max).await;
        needed.zip(limit).is_some_and(|(needed, limit)| needed + writer::LATER_BATCH_BYTES as u64 <= limit)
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
    /// Why it gets no new moments.
    problem: Option<String>,
}

/// `cluster-admin standby`.
///
/// # Errors
/// A cluster cannot be reached or does not fit, or the standby has its own keys.
pub async fn run(target: &Target, args: &StandbyArgs) -> Result<Verdict> {
    let standby = Cluster::connect(target.clone()).await?;
    let format = Format::of(args.json);
    let note = match &args.from {
        _ if args.promote => Some(Box::pin(promote::promote(&standby, args, format)).await?),
        Some(from) => {
            let source = connect_to_source(args, from)
                .await
                .map_err(|error| refused(error.context("cannot read the source")))?;
            return Box::pin(follow::follow(&standby, &source, args)).await.map(|()| Verdict::Good);
        }
        None => Slots::new(&Destination::connect(target).await?).head().await?.note,
    };
    let node = &target.node;
    let moment_ms = note.as_ref().and_then(|note| note.moment_ms);
    let moment = moment_ms.map(time::show);
    let age = moment_ms.map(|at| Duration::from_millis(unix_ms().saturating_sub(at)));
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
    let problem = match &note {
        Some(note) if !note.is_promoted => problem_of(&standby, note, args.max_age).await?,
        _ => None,
    };
    problem.iter().for_each(|problem| format.text(format!("STALLED: {problem}")));
    let is_following = state == "standby" && problem.is_none();
    let source = note.and_then(|note| note.addresses.into_iter().next());
    format.json(&Report {
        state,
        source,
        moment_ms,
        moment,
        age_seconds: age.map(|age| age.as_secs_f64()),
        problem,
    })?;
    Ok(if args.promote || is_following { Verdict::Good } else { Verdict::Bad })
}

/// Whether `node` belongs to a standby of the cluster of `source`.
///
/// # Errors
/// One of them does not answer, or refuses the user.
pub async fn follows(node: &Target, source: &Target) -> Result<bool> {
    let destination = Destination::connect(node).await?.with_patience(Duration::ZERO);
    let Some(note) = Slots::new(&destination).head().await?.note else { return Ok(false) };
    Ok(!note.is_promoted
        && note.stopped.is_none()
        && Cluster::connect(source.clone()).await?.sources.continues(&note.source))
}

async fn problem_of(standby: &Cluster, note: &Note, max_age: Duration) -> Result<Option<String>> {
    if let Some(why) = &note.stopped {
        return Ok(Some(loss::refusal(why, note, standby).to_string()));
    }
    let Some(moment_ms) = note.moment_ms else { return Ok(None) };
    if Duration::from_millis(unix_ms().abs_diff(moment_ms)) <= max_age {
        return Ok(None);
    }
    // The clocks may differ.
    tokio::time::sleep(2 * crate::data::capture::INTERVAL).await;
    let later = Slots::new(&Destination::connect(&standby.target).await?)
        .head()
        .await?
        .note
        .and_then(|note| note.moment_ms);
    let from = note.addresses.first().map_or("HOST:PORT", String::as_str);
    let command = format!("cluster-admin --node {} standby --from {from}", standby.target.node);
    Ok(later
        .is_none_or(|later| later == moment_ms)
        .then(|| format!("it gets no new moments. Check that `{command}` runs, and read its output")))
}

pub(super) fn refused(error: anyhow::Error) -> anyhow::Error {
    anyhow!("{error:#}. Nothing was changed")
}

/// A hint in the error names the options of the source, not those of the standby.
async fn connect_to_source(args: &StandbyArgs, node: &Address) -> Result<Cluster> {
    let hint = |text: String| {
        text.replace("--password or CAROUSEL_PASSWORD", "--from-password or CAROUSEL_FROM_PASSWORD")
    };
    Cluster::connect(args.access.at(node)?.with_version_check())
        .await
        .map_err(|error| anyhow!(hint(format!("{error:#}"))))
}
