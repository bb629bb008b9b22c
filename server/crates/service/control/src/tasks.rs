//! Starts and joins the control thread's futures. The libraries' functions compile several kilobytes of code for each type of future.

use std::future::poll_fn;
use std::task::Poll;

use futures::FutureExt as _;
use futures::future::maybe_done;
use tokio::task::JoinHandle;

/// As `tokio::spawn`.
pub(crate) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Runs futures together, and returns their outputs in order. Each wake-up polls all that are unfinished, so it suits one future per node
/// or shard.
pub(crate) fn join_all<F: Future>(
    futures: impl IntoIterator<Item = F>,
) -> impl Future<Output = Vec<F::Output>> {
    let mut all: Vec<_> = futures.into_iter().map(|future| Box::pin(maybe_done(future))).collect();
    poll_fn(move |context| {
        let mut is_done = true;
        for one in &mut all {
            is_done &= one.as_mut().poll(context).is_ready();
        }
        match is_done {
            true => Poll::Ready(all.iter_mut().filter_map(|one| one.as_mut().take_output()).collect()),
            false => Poll::Pending,
        }
    })
}

#[cfg(test)]
mod tests {
    use futures::channel::oneshot;

    use super::*;

    #[test]
    fn outputs_come_in_the_order_of_their_futures_once_all_have_ended() {
        let (first, one) = oneshot::channel();
        let (second, two) = oneshot::channel();
        let mut joined = Box::pin(join_all([one, two]));
        second.send(2).unwrap();
        assert_eq!(joined.as_mut().now_or_never(), None);
        first.send(1).unwrap();
        assert_eq!(joined.now_or_never(), Some(vec![Ok(1), Ok(2)]));
    }
}
