use fastrand::Rng;

use super::*;

fn pair(links: u16) -> ([Mux; 2], Vec<LinkNumber>) {
    let mut ends = [Side::Dialler, Side::Listener].map(Mux::new);
    let links =
        (0..links).map(|shard| ends[0].open(ShardId(shard), ShardId(shard), Purpose::Replication)).collect();
    settle(&mut ends);
    (ends, links)
}

fn transmit(end: &mut Mux) -> Vec<u8> {
    let mut out = Vec::new();
    let mut rest = Vec::new();
    end.transmit(&mut out, &mut rest);
    [out, rest].concat()
}

/// Carries one transmission.
fn carry(ends: &mut [Mux; 2], from: usize) {
    let bytes = transmit(&mut ends[from]);
    ends[1 - from].receive(&bytes, &mut drop).unwrap();
}

fn settle(ends: &mut [Mux; 2]) {
    while let Some(from) = ends.iter().position(Mux::has_output) {
        carry(ends, from);
    }
}

fn take(end: &mut Mux, link: LinkNumber) -> Input {
    end.take_input(link, usize::MAX, Vec::new()).unwrap()
}

#[test]
fn a_shard_that_takes_nothing_stops_only_its_own_link() {
    let (mut ends, links) = pair(2);
    ends[0].send(links[0], &mut vec![1; 3 * WINDOW_BYTES]);
    ends[0].send(links[1], &mut b"first".into());
    carry(&mut ends, 0);
    assert_eq!(take(&mut ends[1], links[1]).bytes, b"first", "it does not wait for the long record");
    settle(&mut ends);
    ends[0].send(links[1], &mut b"second".into());
    settle(&mut ends);
    assert_eq!(take(&mut ends[1], links[1]).bytes, b"second");
    assert_eq!(ends[0].backlog(links[0]).blocked_at, Some(WINDOW_BYTES as u64));
    for _ in 0..3 {
        assert_eq!(take(&mut ends[1], links[0]).bytes.len(), WINDOW_BYTES);
        settle(&mut ends);
    }
    assert_eq!(ends[0].backlog(links[0]), Backlog::default());
}

#[test]
fn what_arrived_before_the_end_of_a_connection_is_delivered() {
    let (mut ends, links) = pair(1);
    ends[0].send(links[0], &mut b"last".into());
    settle(&mut ends);
    ends[1].end(&mut drop);
    assert_eq!(take(&mut ends[1], links[0]), Input { bytes: b"last".into(), state: LinkState::Closed });
}

#[test]
fn frames_against_the_protocol_are_errors() {
    let open = Frame::Open { from: ShardId(0), to: ShardId(0), purpose: Purpose::Replication };
    let too_long = Frame::Data(WINDOW_BYTES as u32 + 1);
    for (side, link, frame, violation) in [
        (0, 2, open, Violation::Open),
        (1, 1, open, Violation::Open),
        (1, 1, too_long, Violation::Window),
        (1, 1, Frame::Close, Violation::Kind),
    ] {
        let mut bytes = Vec::new();
        frame.encode(LinkNumber(link), &mut bytes);
        bytes.extend_from_slice(&vec![0; WINDOW_BYTES + 1]);
        assert_eq!(pair(1).0[side].receive(&bytes, &mut drop), Err(violation));
    }
}

/// The shards' state machines, and the simulator, assume no more of a link than this.
#[test]
fn a_link_delivers_everything_in_order_or_a_prefix_and_its_end() {
    let mut noise = vec![0; 2 * WINDOW_BYTES];
    Rng::with_seed(0).fill(&mut noise);
    for seed in 0..40 {
        let mut random = Rng::with_seed(seed);
        let (mut ends, links) = pair(4);
        let mut sent = [[0; 4]; 2];
        let mut taken = [[0; 4]; 2];
        let mut is_closed = [false; 4];
        let mut wires = [Vec::new(), Vec::new()];
        let mut noticed = [[false; 4]; 2];
        for step in 0..6000 {
            let side = random.usize(..2);
            let at = random.usize(..4);
            let end = &mut ends[side];
            let stream = &noise[at..];
            let size = 1 << random.usize(..23);
            // The later steps only drain.
            match random.u32(if step < 1000 { 0..1000 } else { 200..1000 }) {
                0 => {
                    end.close(links[at]);
                    is_closed[at] = true;
                }
                1..200 => {
                    let bytes = &stream[sent[side][at]..stream.len().min(sent[side][at] + size)];
                    sent[side][at] += bytes.len();
                    end.send(links[at], &mut bytes.into());
                }
                200..500 => {
                    wires[side].extend(transmit(end));
                }
                500..800 => {
                    let wire = &mut wires[1 - side];
                    let part = wire.drain(..size.min(wire.len()));
                    let mut notify = |notice| {
                        if let Notice::Input(shard) = notice {
                            noticed[side][shard.index()] = true
                        }
                    };
                    end.receive(part.as_slice(), &mut notify).unwrap();
                }
                _ if std::mem::take(&mut noticed[side][at]) => {
                    let bytes = take(end, links[at]).bytes;
                    assert!(
                        bytes.len() <= WINDOW_BYTES && stream[taken[side][at]..].starts_with(&bytes),
                        "seed {seed}"
                    );
                    taken[side][at] += bytes.len();
                }
                _ => {}
            }
        }
        for (side, at) in (0..2).flat_map(|side| (0..4).map(move |at| (side, at))) {
            assert_eq!(ends[side].is_closed(links[at]), is_closed[at], "seed {seed}");
            assert!(is_closed[at] || taken[side][at] == sent[1 - side][at], "seed {seed}");
        }
    }
}

/// Counts the tasks that a transmission wakes.
fn carry_and_count(ends: &mut [Mux; 2], from: usize) -> usize {
    let bytes = transmit(&mut ends[from]);
    let mut woken = 0;
    let mut notify = |notice| match notice {
        Notice::Wake(_) => woken += 1,
        Notice::Input(_) => panic!("calls are not for the shard's state machine"),
        Notice::Opened { purpose, .. } => assert_eq!(purpose, Purpose::Calls),
    };
    ends[1 - from].receive(&bytes, &mut notify).unwrap();
    woken
}

#[test]
fn calls_and_the_end_of_their_link_wake_the_task_that_waits() {
    let mut ends = [Side::Dialler, Side::Listener].map(Mux::new);
    let link = ends[0].open(ShardId(1), ShardId(2), Purpose::Calls);
    assert_eq!([0, 1].map(|from| carry_and_count(&mut ends, from)), [0, 0]);
    ends[1].await_input(link, Waker::noop());
    for woken in [1, 0] {
        ends[0].send(link, &mut b"call".into());
        assert_eq!(carry_and_count(&mut ends, 0), woken);
    }
    assert_eq!(take(&mut ends[1], link).bytes, b"callcall");
    ends[1].await_input(link, Waker::noop());
    ends[0].close(link);
    assert_eq!(carry_and_count(&mut ends, 0), 1);
}

#[test]
fn a_plain_connection_has_only_the_bytes_of_its_link() {
    let mut end = Mux::plain(Side::Listener);
    let link = LinkNumber::default();
    let long = vec![7; 2 * WINDOW_BYTES];
    end.receive(&long, &mut drop).unwrap();
    assert!(take(&mut end, link).bytes == long);
    end.send(link, &mut long.clone());
    let sent: Vec<_> = std::iter::from_fn(|| end.has_output().then(|| transmit(&mut end))).collect();
    assert!(sent.concat() == long);
}

#[test]
fn shared_bytes_keep_their_place_and_are_released_when_they_have_left() {
    let (mut ends, links) = pair(1);
    let link = links[0];
    let shared = Bytes::from(vec![3; 3 * TRANSMIT_BYTES]);
    let mut pieces = [vec![1; 2 * TRANSMIT_BYTES], vec![2; 10], shared.to_vec(), vec![4; 10]];
    let all = pieces.concat();
    ends[0].send(link, &mut pieces[0]);
    carry(&mut ends, 0);
    ends[0].send(link, &mut pieces[1]);
    ends[0].send_shared(link, vec![shared.clone()]);
    assert_eq!(ends[0].send(link, &mut pieces[3]).longest_queued, shared.len());
    assert!(!shared.is_unique());
    settle(&mut ends);
    assert!(take(&mut ends[1], link).bytes == all);
    assert!(shared.is_unique());
}

#[test]
fn short_additions_before_shared_bytes_do_not_count_as_a_long_one() {
    let (mut ends, links) = pair(1);
    (0..100).for_each(|_| _ = ends[0].send(links[0], &mut vec![0; 100]));
    ends[0].send_shared(links[0], vec![vec![0; 500].into()]);
    let backlog = ends[0].backlog(links[0]);
    assert_eq!((backlog.longest_sending, backlog.longest_queued), (100, 500));
}
