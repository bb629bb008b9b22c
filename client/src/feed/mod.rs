//! Reads the feeds of all shards into a [`Sequencer`]. Not a stable interface of this crate: see [`crate::changes`].
//!
//! Each shard sends the records that it has made as a primary. If a slot's next record does not come, because its primary
//! has died, all shards are searched for a copy. Only then is there a gap.

mod check;
mod error;
mod link;
mod login;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use carousel_protocol::feed::{Entry, Positions, Sequencer, Sources};
use tokio::task::JoinSet;
use tokio::time::Instant;

pub use self::check::Check;
pub use self::error::FeedError;
pub use self::link::Link;
use self::link::{Page, Place};
use self::login::{REFUSAL_PATIENCE, check_login};
use crate::{Address, ConnectOptions};

/// The pause after a failed request, and between two looks for missing records.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The members are asked for this often while a shard fails.
const SOURCES_PAUSE: Duration = Duration::from_secs(1);
/// A missing record is given up after this long, even if a node that may have it does not answer.
const SEARCH_PATIENCE: Duration = Duration::from_secs(3);
/// Missing records are searched for before the shards are read to their ends, once this much waits for them.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// The positions are checked this often, and as often as the members are asked for while some slot has not answered.
const CHECK_PAUSE: Duration = Duration::from_secs(5);

/// What to read.
pub struct FeedOptions {
    /// Nodes to ask for the members.
    pub seeds: Vec<Address>,
    /// How to connect.
    pub connect: ConnectOptions,
    /// The source's id, and the positions to go on from. Without it, the feed begins now.
    pub after: Option<(String, Positions)>,
    /// Read the changes of keys that match this, instead of effects.
    pub pattern: Option<Vec<u8>>,
    /// The nodes keep their backlogs for this long after the last request.
    pub keep: Duration,
    /// The pause between requests to a shard that had nothing more.
    pub poll: Duration,
}

type Key = (String, u16);

struct Stream {
    link: Link,
    next: Option<Place>,
    /// It has been read to its end once, and has sent its heads.
    is_open: bool,
    /// Its last page was not the end.
    has_more: bool,
    /// `None` while a request is under way.
    due: Option<Instant>,
}

enum Done {
    Page(Key, Result<Option<Page>, FeedError>),
    Sources(Result<(Sources, Address), FeedError>),
    /// What was searched for, the entries found, and whether all shards have answered.
    Search(Positions, Vec<Bytes>, bool),
    Check(Positions, Check),
    Login(Result<(), FeedError>),
}

/// See the module. It works only while [`Self::step`] is called.
pub struct Feed {
    /// The events so far.
    pub sequencer: Sequencer,
    /// Why the last request has failed.
    pub fault: Option<String>,
    options: FeedOptions,
    sources: Sources,
    streams: BTreeMap<Key, Stream>,
    tasks: JoinSet<Done>,
    /// Every slot has a position.
    is_started: bool,
    members: Option<u64>,
    /// When to ask for the members, and whether that is under way.
    sources_due: Option<Instant>,
    is_asking_sources: bool,
    /// When the login is tried at all nodes, while some node refuses it.
    login_due: Option<Instant>,
    /// `None` while a search is under way.
    review_due: Option<Instant>,
    /// Likewise for a check. The records of a source that has gone back in time may look like repeats, so only a check shows that.
    check_due: Option<Instant>,
    /// Some slot has not answered the last check.
    has_silent_slots: bool,
    /// What the last review found missing, and since when the first of it has been.
    lacking: (Positions, Instant),
}

impl Feed {
    /// Connects, and waits up to `patience` until every slot has a position.
    pub async fn open(mut options: FeedOptions, patience: Duration) -> Result<Self, FeedError> {
        let (id, after) = options.after.take().unzip();
        let (after, now) = (after.unwrap_or_default(), Instant::now());
        let links = options.seeds.iter().map(|seed| Link::new(seed.clone(), &options.connect)).collect();
        let (sources, asked) = ask_sources(links, id).await?;
        let mut feed = Self {
            sequencer: Sequencer::new(&after),
            fault: None,
            options,
            sources: Sources::default(),
            streams: BTreeMap::new(),
            tasks: JoinSet::new(),
            is_started: after.has_all(),
            members: None,
            sources_due: None,
            is_asking_sources: false,
            login_due: None,
            review_due: Some(now),
            check_due: Some(now + SOURCES_PAUSE),
            has_silent_slots: false,
            lacking: (Positions::default(), now),
        };
        feed.adopt(sources, &asked);
        while !feed.is_started {
            if now.elapsed() > patience {
                return Err(FeedError::Unavailable(
                    feed.fault.unwrap_or_else(|| "some slots are not served".into()),
                ));
            }
            feed.step().await?;
        }
        Ok(feed)
    }

    /// The source, as of the last time that it was asked.
    pub fn sources(&self) -> &Sources {
        &self.sources
    }

    /// Why some slots cannot be read. A member that is down does not count once its slots have failed over.
    pub fn outage(&self) -> Option<&str> {
        self.has_silent_slots.then(|| self.fault.as_deref().unwrap_or("some slots are not served"))
    }

    /// The members.
    pub fn addresses(&self) -> Vec<Address> {
        self.links().map(|link| link.address().clone()).collect()
    }

    /// Asks every shard again at once.
    pub fn hurry(&mut self) {
        self.streams
            .values_mut()
            .filter_map(|stream| stream.due.as_mut())
            .for_each(|due| *due = Instant::now());
    }

    /// Starts the requests that are due, and takes one reply or waits a little. It may be cancelled.
    pub async fn step(&mut self) -> Result<(), FeedError> {
        let now = Instant::now();
        self.start_pages(now);
        if self.review_due.is_some_and(|due| due <= now) {
            self.review(now);
        }
        if self.check_due.take_if(|due| *due <= now).is_some() {
            let positions = self.sequencer.positions();
            let check = self.check(&self.sources.id, &positions);
            self.tasks.spawn(async { Done::Check(positions, check.await) });
            // The last answer may have come from a node that did not know of a change yet.
            self.sources_due.get_or_insert(now);
        }
        if !self.is_asking_sources && self.sources_due.take_if(|due| *due <= now).is_some() {
            let seeds = self.options.seeds.iter().map(|seed| Link::new(seed.clone(), &self.options.connect));
            let asked =
                ask_sources(self.links().cloned().chain(seeds).collect(), Some(self.sources.id.clone()));
            self.is_asking_sources = true;
            self.tasks.spawn(async { Done::Sources(asked.await) });
        }
        self.watch_login(now);
        let due = self.streams.values().filter_map(|stream| stream.due).fold(now + RETRY_PAUSE, Instant::min);
        tokio::select! {
            Some(done) = self.tasks.join_next() => self.take(done.expect("the tasks do not panic")),
            () = tokio::time::sleep_until(due) => Ok(()),
        }
    }

    fn watch_login(&mut self, now: Instant) {
        if !self.links().any(Link::is_refused) {
            self.login_due = None;
        } else if *self.login_due.get_or_insert(now + REFUSAL_PATIENCE) <= now {
            self.login_due = None;
            let unused =
                self.addresses().into_iter().map(|address| Link::new(address, &self.options.connect));
            let checked = check_login(unused.collect());
            self.tasks.spawn(async { Done::Login(checked.await) });
        }
    }

    fn links(&self) -> impl Iterator<Item = &Link> {
        self.streams.iter().filter(|((_, shard), _)| *shard == 0).map(|(_, stream)| &stream.link)
    }

    /// `asked` has sent the sources. A lone node is known only by that address.
    fn adopt(&mut self, sources: Sources, asked: &Address) {
        self.streams.retain(|(node, shard), _| sources.nodes.get(node).is_some_and(|count| shard < count));
        for (node, count) in &sources.nodes {
            let address = node
                .parse::<Address>()
                .map_or_else(|_| asked.clone(), |address| address.with_access_of(asked));
            let link = Link::new(address, &self.options.connect);
            for shard in 0..*count {
                let due = Some(Instant::now());
                let stream = Stream { link: link.clone(), next: None, is_open: false, has_more: false, due };
                self.streams.entry((node.clone(), shard)).or_insert(stream);
            }
        }
        self.sources = sources;
    }

    fn request_options(&self, after: Option<&Positions>) -> Vec<Vec<u8>> {
        let mut words = vec![b"KEEP".to_vec(), self.options.keep.as_secs().to_string().into_bytes()];
        words.extend(self.options.pattern.iter().flat_map(|pattern| [b"CHANGES".to_vec(), pattern.clone()]));
        words.extend(after.into_iter().flat_map(|after| [b"AFTER".to_vec(), after.encode()]));
        words
    }

    fn start_pages(&mut self, now: Instant) {
        let is_due = |(_, stream): &(&Key, &Stream)| stream.due.is_some_and(|due| due <= now);
        for key in self.streams.iter().filter(is_due).map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            // Until every slot has a position, each request asks for the heads.
            let is_opening = !self.streams[&key].is_open;
            let has_read = self.streams[&key].next.is_some();
            let after = (is_opening && self.is_started || has_read && !self.is_started)
                .then(|| self.sequencer.positions());
            let options = self.request_options(after.as_ref());
            let stream = self.streams.get_mut(&key).expect("it was listed");
            let link = stream.link.clone();
            let from = stream.next;
            stream.due = None;
            self.tasks.spawn(async move {
                let page = link.page(key.1, from, &options).await;
                Done::Page(key, page)
            });
        }
    }

    fn take(&mut self, done: Done) -> Result<(), FeedError> {
        let now = Instant::now();
        match done {
            Done::Page(key, page) => return self.take_page(now, &key, page),
            Done::Sources(sources) => {
                self.is_asking_sources = false;
                match sources {
                    Ok((sources, asked)) => self.adopt(sources, &asked),
                    Err(FeedError::Unavailable(why)) => {
                        self.fault = Some(why);
                        self.sources_due = Some(now + SOURCES_PAUSE);
                    }
                    Err(error) => return Err(error),
                }
            }
            Done::Login(checked) => checked?,
            Done::Check(asked, check) => {
                for (slot, head) in check.restarts.iter() {
                    if self.sequencer.position(slot) == asked.get(slot) {
                        self.sequencer.restart(slot, head);
                    }
                }
                self.has_silent_slots = !check.is_complete;
                self.check_due = Some(now + if check.is_complete { CHECK_PAUSE } else { SOURCES_PAUSE });
            }
            Done::Search(wanted, pages, is_complete) => {
                pages.iter().try_for_each(|entries| self.receive(entries))?;
                for (slot, position) in wanted.iter() {
                    let is_given_up = is_complete || self.lacking.1.elapsed() >= SEARCH_PATIENCE;
                    if is_given_up && self.sequencer.position(slot) == Some(position) {
                        self.sequencer.skip(slot);
                    }
                }
                self.review_due = Some(now);
            }
        }
        Ok(())
    }

    fn take_page(
        &mut self,
        now: Instant,
        key: &Key,
        page: Result<Option<Page>, FeedError>,
    ) -> Result<(), FeedError> {
        let Some(stream) = self.streams.get_mut(key) else { return Ok(()) };
        stream.due = Some(now + RETRY_PAUSE);
        stream.has_more = false;
        let page = match page {
            Ok(Some(page)) if page.source == self.sources.id => page,
            Ok(None) => {
                stream.next = None;
                stream.is_open = false;
                stream.due = Some(now);
                self.check_due = self.check_due.map(|due| due.min(now + RETRY_PAUSE));
                return Ok(());
            }
            // A node that has lost its directory, or does not know its cluster yet.
            Ok(Some(_)) | Err(FeedError::Unavailable(_)) => {
                self.fault = Some(
                    page.err()
                        .map_or_else(|| format!("{} is not a member", key.0), |error| error.to_string()),
                );
                self.sources_due.get_or_insert(now + SOURCES_PAUSE);
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        stream.next = Some(page.next);
        stream.has_more = !page.is_at_end;
        stream.is_open |= page.is_at_end;
        stream.due = Some(if page.is_at_end { now + self.options.poll } else { now });
        if self.members.replace(page.members) != Some(page.members) {
            self.sources_due = Some(now);
        }
        self.receive(&page.entries)?;
        page.heads.iter().for_each(|(slot, head)| self.sequencer.note_head(slot, head));
        page.restarts.iter().for_each(|(slot, head)| self.sequencer.restart(slot, head));
        self.is_started = self.is_started || self.sequencer.positions().has_all();
        Ok(())
    }

    fn receive(&mut self, entries: &Bytes) -> Result<(), FeedError> {
        let mut rest = &entries[..];
        while !rest.is_empty() {
            let entry = Entry::take(&mut rest)
                .ok_or_else(|| FeedError::Refused("a node has sent a malformed record".into()))?;
            self.sequencer.receive(entry.with(entries.slice_ref(entry.payload)));
        }
        Ok(())
    }

    /// Searches for the records that have been missing since the last review.
    fn review(&mut self, now: Instant) {
        self.review_due = Some(now + RETRY_PAUSE);
        let lacking = self.sequencer.lacking();
        let wanted: Positions =
            lacking.iter().filter(|(slot, at)| self.lacking.0.get(*slot) == Some(*at)).collect();
        let is_new = wanted.iter().len() == 0;
        self.lacking = (lacking, if is_new { now } else { self.lacking.1 });
        let may_come = self.streams.values().any(|stream| stream.has_more)
            && self.sequencer.waiting_bytes() < WAITING_BYTES_MAX;
        if is_new || may_come {
            return;
        }
        let mut options = self.request_options(Some(&wanted));
        options.push(b"COPIES".into());
        let mut searches = JoinSet::new();
        for ((_, shard), stream) in &self.streams {
            searches.spawn(search(stream.link.clone(), *shard, self.sources.id.clone(), options.clone()));
        }
        self.review_due = None;
        self.tasks.spawn(async move {
            let found = searches.join_all().await;
            let is_complete = found.iter().all(Option::is_some);
            Done::Search(wanted, found.into_iter().flatten().flatten().collect(), is_complete)
        });
    }
}

/// The entries of a shard's whole backlog that `options` ask for. `None` if it fails.
async fn search(link: Link, shard: u16, id: String, options: Vec<Vec<u8>>) -> Option<Vec<Bytes>> {
    let mut from = None;
    let mut pages = Vec::new();
    loop {
        let page = link.page(shard, from, &options).await.ok()??;
        from = Some(page.next);
        pages.push(Some(page.entries).filter(|_| page.source == id)?);
        if page.is_at_end {
            return Some(pages);
        }
    }
}

/// The first answer of a node of the source `id`, and that node.
async fn ask_sources(links: Vec<Link>, id: Option<String>) -> Result<(Sources, Address), FeedError> {
    let mut asked = JoinSet::new();
    for link in links {
        asked.spawn(async move { link.sources().await.map(|sources| (sources, link.address().clone())) });
    }
    let mut errors = Vec::new();
    while let Some(answer) = asked.join_next().await {
        match answer.expect("the tasks do not panic") {
            Ok(answer) if id.as_ref().is_none_or(|id| answer.0.continues(id)) => return Ok(answer),
            Ok((_, address)) => errors.push(FeedError::OtherSource(address.to_string())),
            Err(error) => errors.push(error),
        }
    }
    // While one node may only be down, the others do not decide.
    errors.sort_by_key(|error| matches!(error, FeedError::Unavailable(_)));
    Err(errors.pop().unwrap_or_else(|| FeedError::Unavailable("no node is known".into())))
}
