//! Asks all shards whether some positions are part of their history.

use carousel_protocol::ShardId;
use carousel_protocol::feed::Positions;
use tokio::task::JoinSet;

use super::Feed;

/// What the shards have said of some positions.
#[derive(Default)]
pub struct Check {
    /// The source has lost records up to these positions.
    pub lost: Positions,
    /// Every position has been judged.
    pub is_complete: bool,
    /// The heads of the slots that cannot go on from their position.
    pub(super) restarts: Positions,
}

impl Feed {
    /// Asks each shard once, about positions of the source with that id.
    pub fn check(&self, source: &str, positions: &Positions) -> impl Future<Output = Check> + use<> {
        let mut asked = JoinSet::new();
        let id = self.sources.id.clone();
        for (node, &count) in &self.sources.nodes {
            let mut shares = vec![Vec::new(); count.into()];
            positions
                .iter()
                .filter(|_| count > 0)
                .for_each(|one| shares[ShardId::of_slot(one.0, count).index()].push(one));
            for (shard, share) in (0..).zip(shares) {
                let link = self.streams[&(node.clone(), shard)].link.clone();
                let mut options = self.request_options(Some(&share.into_iter().collect()));
                options.extend([b"CHECK".into(), source.into()]);
                asked.spawn(async move { link.page(shard, None, &options).await.ok()? });
            }
        }
        async move {
            let pages: Vec<_> =
                asked.join_all().await.into_iter().flatten().filter(|page| page.source == id).collect();
            let restarts: Positions = pages.iter().flat_map(|page| page.restarts.iter()).collect();
            let answered: Positions = pages.iter().flat_map(|page| page.judged.iter()).collect();
            let lost = pages.iter().flat_map(|page| page.lost.iter()).collect();
            Check { lost, is_complete: answered.has_all(), restarts }
        }
    }
}
