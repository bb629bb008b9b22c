//! The loop of one connection.
//!
//! | module | job |
//! |---|---|
//! | `batches`, `window`, `meter` | parse the requests of a read, run them in order, and time them |
//! | `request` | plans one request, and starts its executor |
//! | `work` | awaits a request that takes long |
//! | `hooks`, `address`, `rejection` | what only some requests need |
//! | `moving` | moves the connection to another thread |

mod address;
mod batches;
mod hooks;
mod meter;
mod moving;
mod rejection;
mod request;
mod window;
mod work;

use std::future::{Future, poll_fn};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use carousel_node::clients::start_wakeups;
use carousel_node::limits;
use carousel_protocol::ShardId;
use carousel_protocol::command_table::EntryId;
use carousel_protocol::resp::ARG_BYTES_MIN;
use carousel_runtime::{Stream, WakeFilter, Writer as _, current, turns};

use self::batches::Parsing;
use self::meter::Meter;
use self::window::Window;
use self::work::Work;
use super::buffers::grow;
use super::dismissal::{self, unless_dismissed};
use super::flush::FlushMemory;
use super::input::Input;
use super::pipeline::{Condition, Outbox, Pipeline};
use super::requester::Requester;
use super::transaction::Multi;
use super::waiting::WaitingClient;
use super::waits::Waits;
use crate::relay::Router;
use crate::relay::pubsub::transport::PUBLISHER_PAUSE;
use crate::worker::{Arrival, Placement, ShardHandle, WrittenSlots};

/// One client: its session, and the replies that are not written yet. Only this module and its children see its fields.
struct Connection {
    requester: Requester,
    pipeline: Pipeline,
    multi: Multi,
    waits: Waits,
    flush_memory: FlushMemory,
    meter: Meter,
    /// The statistics entry of the last request.
    entry: Option<EntryId>,
    /// The version of the last map in a change of mode at which no request was being relayed.
    drained_version: u64,
    /// The last batch has published to other nodes.
    is_publisher: bool,
    placement: Placement,
    /// The thread that the connection moves to, and a duplicate of its socket.
    departure: Option<(ShardId, std::net::TcpStream)>,
}

/// Why a batch ended before its input did.
enum Pause {
    /// At least this many bytes of the next request are missing.
    NeedInput(usize),
    /// The batch has many replies, which the client should read first, or it has run for too long.
    Full,
    /// The next request has to wait for its slot, or for memory.
    Parked,
    /// The next request has to wait for earlier ones.
    Behind(Condition),
    /// The last request must wait, or takes long.
    Work(Box<Work>),
    /// Nothing more is read from this client.
    Close,
}

/// Serves a client until it disconnects, is killed or dismissed, violates the protocol or moves to another thread.
///
/// # Errors
/// The event loop cannot take its socket.
pub(crate) fn serve(
    handle: Rc<ShardHandle>,
    router: Rc<Router>,
    arrival: Arrival,
) -> std::io::Result<impl Future<Output = ()>> {
    // An idle client costs the size of this future. As arguments of an `async fn`, the stream and the session would be in it twice.
    let Arrival { stream, session, place, input, written, placement } = arrival;
    let stream = stream.adopt()?;
    let mut connection = Connection::new(Requester::new(handle, router, session), written, placement);
    let socket = stream.as_fd().as_raw_fd();
    let (reader, mut writer) = stream.split();
    let mut input = Input::new(reader, input);
    Ok(async move {
        let line = connection.requester.session.client.line_handle();
        let outbox = connection.pipeline.outbox().clone();
        // SAFETY: the socket is open until both halves are dropped, and they outlive the guard.
        let open = unsafe { line.open(socket) };
        // `CLIENT KILL` shuts the socket down, which wakes this task. So does a push.
        connection.requester.session.client.set_line(line.clone());
        start_wakeups().into_iter().for_each(current::spawn);
        let waker = poll_fn(|context| Poll::Ready(context.waker().clone()));
        connection.requester.session.client.attach_task(&waker.await);
        connection.requester.handle.metrics.connections.add(1);
        {
            let execution = pin!(connection.serve_requests(&mut input));
            let writes = pin!(outbox.write_to(&mut writer));
            outbox.run_beside(execution, writes).await;
        }
        connection.requester.handle.metrics.connections.sub(1);
        if let Some((thread, socket)) = connection.departure.take() {
            drop(open);
            let (reader, input) = input.into_parts();
            let stream = reader.into_socket(writer, socket);
            let Connection { requester: Requester { handle, session, .. }, pipeline, placement, .. } =
                connection;
            let written = pipeline.into_written();
            return handle.pass_on(thread, Arrival { stream, session, place, input, written, placement });
        }
        connection.multi.unwatch(&connection.requester.handle);
        let session = &connection.requester.session;
        if session.client.is_dismissed() {
            Box::pin(dismissal::close(&session.client, &mut writer)).await;
        } else if session.closing && !session.client.is_killed() {
            // The client may not have read its error yet; a close with unread input would reset it away.
            let _ = Box::pin(writer.shutdown()).await;
        }
    })
}

impl Connection {
    fn new(requester: Requester, written: WrittenSlots, placement: Placement) -> Self {
        Self {
            pipeline: Pipeline::new(&requester, written),
            requester,
            multi: Multi::default(),
            waits: Waits::default(),
            flush_memory: FlushMemory::default(),
            meter: Meter::default(),
            entry: None,
            drained_version: u64::MAX,
            is_publisher: false,
            placement,
            departure: None,
        }
    }

    fn waiting<'a>(&'a self, input: &'a mut Input) -> WaitingClient<'a> {
        WaitingClient { requester: &self.requester, pipeline: &self.pipeline, input }
    }

    /// Reads and executes requests until the connection ends or moves. Their replies go to the outbox.
    async fn serve_requests(&mut self, input: &mut Input) {
        let mut parsing = Box::new(Parsing::new(&self.requester.handle));
        // Commits and responses wake the task too.
        let mut filter = WakeFilter::default();
        // An `EXEC` under locks may have killed its own client. That client still gets the reply.
        while !self.requester.session.closing {
            if turns::lasted() > limits::TURN_LONG {
                // Yield only once: every iteration might start with another long task.
                current::yield_now().await;
            }
            if !self.pipeline.outbox().has_room() {
                Box::pin(self.until(input, Outbox::has_room)).await;
            }
            if self.is_publisher && self.must_wait_for_peers() {
                Box::pin(self.wait_for_peers()).await;
            }
            if self.requester.session.client.is_killed() || self.requester.session.client.is_dismissed() {
                break;
            }
            let pause = self.run_batch(input, &mut parsing);
            input.free_consumed();
            let may_move = matches!(pause, Pause::NeedInput(_) | Pause::Behind(_));
            match pause {
                Pause::NeedInput(more) => {
                    let Requester { handle, session, .. } = &self.requester;
                    let bytes_max =
                        || handle.settings().input_bytes_max.saturating_sub(parsing.window.begun_bytes());
                    let buffer = input.take_buffer(more, bytes_max);
                    session.client.set_input(buffer.len());
                    let read = unless_dismissed(&session.client, &mut filter, pin!(input.read(buffer))).await;
                    let Some((Ok(bytes @ 1..), buffer)) = read else { break };
                    input.put_buffer(buffer, bytes);
                    self.note_read(input, &mut parsing.window, bytes);
                }
                Pause::Behind(condition) => Box::pin(self.until(input, condition)).await,
                Pause::Full => {}
                Pause::Parked => Box::pin(self.park()).await,
                Pause::Work(work) => Box::pin(self.do_work(*work, input)).await,
                Pause::Close => self.requester.session.closing = true,
            }
            if may_move
                && let Some(thread) = self.better_thread()
                && Box::pin(self.departs(thread, input)).await
            {
                return;
            }
        }
        self.waits.clear();
        if self.requester.session.client.is_dismissed() {
            return Box::pin(dismissal::deliver(&self.requester.session.client, self.pipeline.outbox()))
                .await;
        }
        // The client may have closed only its sending side. Its relayed requests run to their end in any case.
        Box::pin(self.until(input, Outbox::is_sent)).await;
    }

    async fn until(&self, input: &mut Input, condition: Condition) {
        self.waiting(input).until(condition).await;
    }

    /// Counts a read of `bytes`, and checks the limit on input.
    #[inline]
    fn note_read(&mut self, input: &Input, window: &mut Window, bytes: usize) {
        let handle = &self.requester.handle;
        self.pipeline.note_read(input.len());
        handle.metrics.reads.add(1);
        handle.metrics.net_in_bytes.add(bytes as u64);
        // Bytes that were read early are not counted: they have their own check.
        let list_bytes = window.begun_bytes();
        if self.requester.check_input(input.len() + list_bytes)
            && list_bytes > limits::CONNECTION_BUFFER_BYTES_KEPT
        {
            // The argument list of a long request grows for the arguments that the new input may contain.
            let bytes_max = handle.settings().input_bytes_max.saturating_sub(input.len());
            grow(window.begun(), bytes / ARG_BYTES_MIN + 1, bytes_max);
        }
        handle.stay_awake();
    }

    /// Waits until the next request is worth another try.
    async fn park(&mut self) {
        let is_changing_mode = self.requester.mode_change().is_some();
        let Requester { handle, session, .. } = &mut self.requester;
        let is_paused = handle.is_paused(handle.now()) || is_changing_mode;
        session.client.set_busy(true, handle.now());
        if self.flush_memory == FlushMemory::Wanted {
            self.flush_memory.fetch().await;
        } else {
            handle.metrics.blocked_clients.add(1);
            handle.news().await;
            handle.metrics.blocked_clients.sub(1);
        }
        // A client that has disconnected may have retried on another connection.
        session.closing |= is_paused && !session.client.is_there();
        session.client.set_busy(false, handle.now());
    }

    fn must_wait_for_peers(&self) -> bool {
        self.requester.handle.node.pubsub.is_congested() && !self.requester.session.client.is_killed()
    }

    /// Holds a publisher back until the other nodes have taken the earlier messages, or have stalled.
    async fn wait_for_peers(&self) {
        let Requester { handle, session, .. } = &self.requester;
        session.client.set_busy(true, handle.now());
        while self.must_wait_for_peers() {
            current::sleep(PUBLISHER_PAUSE).await;
        }
        session.client.set_busy(false, handle.now());
    }
}
