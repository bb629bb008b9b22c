//! A feed finds all shards of its source.

use std::time::Duration;

use carousel_protocol::feed::Positions;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_protocol::{Position, SlotId};

use crate::ConnectOptions;
use crate::feed::{Feed, FeedOptions};
use crate::mock::{Act, MockServer};

const PATIENCE: Duration = Duration::from_secs(20);

fn sources(shards: u16) -> Act {
    let json = format!(r#"{{"id":"c","former_ids":[],"nodes":{{"":{shards}}},"databases":1,"homes":{{}}}}"#);
    Act::bulk(json.as_bytes())
}

fn empty_page() -> Act {
    let mut bytes = Vec::new();
    let mut page = ReplyWriter::new(&mut bytes, Version::Resp2);
    page.array(10);
    page.bulk(b"c");
    [7, 1, 0, 1].into_iter().for_each(|number| page.integer(number));
    page.bulk(&Positions::default().encode());
    page.bulk(&Positions::default().encode());
    page.bulk(b"");
    page.bulk(&Positions::default().encode());
    page.bulk(&Positions::default().encode());
    Act::Raw(bytes)
}

#[tokio::test]
async fn a_shard_is_read_although_the_answer_to_the_news_of_it_was_outdated() {
    // The feed asks when it opens, and when a page first names the members.
    let mut shard_counts = [1, 1].into_iter();
    let server = MockServer::start(move |seen| match &seen.words[..] {
        "CAROUSEL FEED" => sources(shard_counts.next().unwrap_or(2)),
        _ => empty_page(),
    })
    .await;
    let positions = SlotId::all().map(|slot| (slot, Position::default())).collect();
    let options = FeedOptions {
        seeds: vec![server.address().clone()],
        connect: ConnectOptions::default(),
        after: Some(("c".into(), positions)),
        pattern: None,
        keep: PATIENCE,
        poll: Duration::from_millis(10),
    };
    let mut feed = Feed::open(options, PATIENCE).await.unwrap();
    let reading = async {
        while !server.seen().iter().any(|seen| seen.words.starts_with("CAROUSEL FEED 1 ")) {
            feed.step().await.unwrap();
        }
    };
    tokio::time::timeout(PATIENCE, reading).await.expect("the second shard is never read");
}
