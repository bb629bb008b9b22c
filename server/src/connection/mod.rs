//! A client's connection: reads requests, carries out their [plans](crate::plan), and sends their replies in order.
//!
//! The requests from one read form a *batch*. They execute in order on this thread, or are relayed to other nodes. The batch then waits
//! in the outbox for its commits, while the connection reads and executes the next one.
//!
//! Only the loop in [`serve`](mod@serve) sees a whole connection. An executor is a function that takes the parts which it needs:
//!
//! | part | what it is |
//! |---|---|
//! | [`Requester`](requester::Requester) | who asks: the session, its kind of client, its database, its thread |
//! | [`Pipeline`](pipeline::Pipeline) | the requests that have begun, and their replies |
//! | [`Input`](input::Input) | the bytes that have not been executed |
//! | [`Multi`](transaction::Multi) | the queued commands and the watched keys |
//! | [`Waits`](waits::Waits) | what `CO.WAIT` runs in the background |
//! | [`WaitingClient`](waiting::WaitingClient) | the first three, for a request that waits |
//!
//! | executors | requests |
//! |---|---|
//! | `local`, `flush` | on the keys of this node |
//! | `pipeline::direct`, `pipeline::copy_reads`, `pipeline::relayed` | on the keys of any node |
//! | `blocking`, `waits`, `replicas` | that wait for a key or for replicas |
//! | `transaction` | `MULTI`, `EXEC` and `WATCH` |
//! | `keyless`, `apart` | for the session, the control thread or all nodes |

mod apart;
mod blocking;
mod buffers;
mod dismissal;
mod facts;
mod flow;
mod flush;
mod input;
mod keyless;
mod local;
mod pipeline;
mod replicas;
mod requester;
mod serve;
mod transaction;
mod waiting;
mod waits;

pub(crate) use self::serve::serve;
