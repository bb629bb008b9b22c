//! HTTP on `admin-port`: its pages, who may see them, and bad requests.

use std::fs::DirEntry;

use carousel_tests::wait::same;
use carousel_tests::{Cluster, SHORT_LEASE, Server, eventually, free_port, within};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const GUARDED: [&str; 4] = ["/", "/main.js", "/api/overview", "/metrics"];

/// `default:open sesame`, `:open sesame`, `default:wrong` and `nobody:open sesame`.
const RIGHT: &str = "Authorization: Basic ZGVmYXVsdDpvcGVuIHNlc2FtZQ==\r\n";
const WITHOUT_USER: &str = "Authorization: basic Om9wZW4gc2VzYW1l\r\n";
const WRONG_PASSWORD: &str = "Authorization: Basic ZGVmYXVsdDp3cm9uZw==\r\n";
const WRONG_USER: &str = "Authorization: Basic bm9ib2R5Om9wZW4gc2VzYW1l\r\n";

/// A node's HTTP port.
#[derive(Clone, Copy)]
struct Http(u16);

#[derive(Debug)]
struct Response {
    status: u16,
    head: String,
    body: String,
}

impl Http {
    async fn connect(self) -> TcpStream {
        TcpStream::connect(("127.0.0.1", self.0)).await.expect("the port is open")
    }

    async fn exchange(self, request: &[u8]) -> Response {
        let mut stream = self.connect().await;
        stream.write_all(request).await.expect("the node reads");
        response(stream).await
    }

    async fn get_from(self, host: &str, path: &str, headers: &str) -> Response {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n");
        self.exchange(request.as_bytes()).await
    }

    async fn get_with(self, path: &str, headers: &str) -> Response {
        self.get_from("localhost", path, headers).await
    }

    async fn get(self, path: &str) -> Response {
        self.get_with(path, "").await
    }

    /// The value of the sample with this name and these labels.
    async fn metric(self, sample: &str) -> Option<f64> {
        let text = self.get("/metrics").await.body;
        text.lines().find_map(|line| line.strip_prefix(sample)?.strip_prefix(' ')?.parse().ok())
    }

    async fn await_metric(self, sample: &str, wanted: f64) {
        eventually(sample, async || same(self.metric(sample).await, Some(wanted))).await;
    }

    async fn await_readiness(self, status: u16, text: &str) {
        eventually("/readyz", async || {
            let response = self.get("/readyz").await;
            same((response.status, response.body.trim()), (status, text))
        })
        .await;
    }

    async fn overview(self) -> Value {
        serde_json::from_str(&self.get("/api/overview").await.body).expect("JSON")
    }
}

/// Reads until the node closes the connection.
async fn response(mut stream: TcpStream) -> Response {
    let mut text = String::new();
    within("the response", stream.read_to_string(&mut text)).await.expect("a whole response");
    let (head, body) = text.split_once("\r\n\r\n").expect("a head");
    Response { status: head[9..12].parse().expect("a status"), head: head.into(), body: body.into() }
}

fn node(settings: &[(&str, &str)]) -> (Server, Http) {
    let mut server = Server::new(settings);
    let port = free_port();
    server.set("admin-port", &port.to_string());
    (server, Http(port))
}

async fn start(settings: &[(&str, &str)]) -> (Server, Http) {
    let (mut server, http) = node(settings);
    server.start().await;
    (server, http)
}

#[tokio::test]
async fn every_page_has_its_type_and_the_security_policy() {
    let (_server, http) = start(&[]).await;
    http.await_readiness(200, "ok").await;
    for (path, status, media_type) in [
        ("/healthz", 200, "text/plain"),
        ("/metrics", 200, "text/plain; version=0.0.4"),
        ("/", 200, "text/html"),
        ("/main.js", 200, "text/javascript"),
        ("/api/overview", 200, "application/json"),
        ("/../Cargo.toml", 404, "text/plain"),
    ] {
        let response = http.get(path).await;
        assert_eq!(response.status, status, "{path}");
        for header in [&format!("content-type: {media_type}"), "content-security-policy: default-src 'none'"]
        {
            assert!(response.head.contains(header), "{path}: {}", response.head);
        }
    }
}

#[tokio::test]
async fn metrics_count_all_shards_and_survive_a_reset_of_info() {
    let (server, http) = start(&[("shards", "2")]).await;
    let mut client = server.raw().await;
    for key in 0..20 {
        client.call(&format!("SET key{key} value")).await;
    }
    client.call("CONFIG RESETSTAT").await;
    assert_eq!(http.metric("redis_commands_total{cmd=\"set\"}").await, Some(20.0));
    http.await_metric("redis_commands_latencies_usec_bucket{cmd=\"set\",le=\"+Inf\"}", 20.0).await;
    http.await_metric("redis_db_keys{db=\"db0\"}", 20.0).await;
    client.call_args(&[b"EVAL", br#"return redis.error_reply('<script>"\\} x')"#, b"0"]).await;
    assert_eq!(http.metric(r#"redis_errors_total{err="OTHER"}"#).await, Some(1.0));
}

#[tokio::test]
async fn a_password_guards_everything_but_the_probes_and_is_never_shown() {
    let (server, http) = start(&[("slowlog-log-slower-than", "0")]).await;
    let mut client = server.raw().await;
    client.call_args(&[b"CONFIG", b"SET", b"requirepass", b"open sesame"]).await;
    client.call_args(&[b"AUTH", b"open sesame"]).await;
    client.call_args(&[b"HELLO", b"2", b"AUTH", b"default", b"open sesame"]).await;
    http.await_readiness(200, "ok").await;
    assert_eq!(http.get("/healthz").await.status, 200);
    for path in GUARDED {
        for headers in
            ["", WRONG_PASSWORD, WRONG_USER, "Authorization: Basic !\r\n", "Authorization: Bearer x\r\n"]
        {
            let response = http.get_with(path, headers).await;
            assert_eq!(response.status, 401, "{path} {headers}");
            assert!(response.head.contains("www-authenticate: Basic"), "{response:?}");
        }
        for headers in [RIGHT, WITHOUT_USER] {
            let response = http.get_with(path, headers).await;
            assert_eq!(response.status, 200, "{path} {headers}");
            assert!(!response.body.contains("sesame"), "{response:?}");
        }
    }
    let overview = http.get_with("/api/overview", RIGHT).await.body;
    assert!(overview.contains("CONFIG SET requirepass (redacted)"), "{overview}");
    assert!(!server.log().contains("sesame"));
}

#[tokio::test]
async fn the_manual_is_served_and_no_file_beside_it() {
    let (_server, http) = start(&[]).await;
    assert!(http.get("/manual/start/concepts.md").await.body.contains("<h1 id=\"concepts\">"));
    assert!(http.get("/manual/").await.head.contains("location: SUMMARY.md"));
    for path in ["/manual/../README.md", "/manual/%2e%2e/README.md", "/manual/start/../../Cargo.toml"] {
        assert_eq!(http.get(path).await.status, 404, "{path}");
    }
}

#[tokio::test]
async fn a_user_sees_the_pages_whose_commands_it_may_run() {
    // `nobody:open sesame`
    let as_user = WRONG_USER;
    let (server, http) = start(&[]).await;
    let mut client = server.raw().await;
    client.call_args(&[b"ACL", b"SETUSER", b"nobody", b"on", b">open sesame"]).await;
    for (rules, metrics, console) in [
        ("-@all", 403, 403),
        ("+info", 200, 403),
        ("+carousel", 200, 403),
        ("+slowlog", 200, 200),
        ("off", 401, 401),
    ] {
        assert_eq!(client.call(&format!("ACL SETUSER nobody {rules}")).await.as_error(), None);
        assert_eq!(http.get_with("/metrics", as_user).await.status, metrics, "{rules}");
        assert_eq!(http.get_with("/api/overview", as_user).await.status, console, "{rules}");
    }
    client.call("ACL SETUSER default off").await;
    assert_eq!(http.get("/metrics").await.status, 401);
}

#[tokio::test]
async fn a_loopback_port_answers_only_to_loopback_names() {
    let (_server, http) = start(&[]).await;
    for host in ["localhost", "LOCALHOST:1", "127.0.0.1:9999", "[::1]:80"] {
        assert_eq!(http.get_from(host, "/metrics", "").await.status, 200, "{host}");
    }
    for host in ["example.test", "localhost.example.test", "127.0.0.1.example.test:80", "a b", ""] {
        for path in GUARDED {
            assert_eq!(http.get_from(host, path, "").await.status, 403, "{host} {path}");
        }
        assert_eq!(http.get_from(host, "/healthz", "").await.status, 200, "{host}");
    }
}

#[tokio::test]
async fn bad_and_slow_requests_get_an_error_and_hold_up_nobody() {
    let (server, http) = start(&[]).await;
    let mut kept = http.connect().await;
    kept.write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n").await.expect("the node reads");
    let mut slow = http.connect().await;
    slow.write_all(b"GET /metrics HTTP/1.1\r\nHost: local").await.expect("the node reads");
    let long = "x".repeat(100_000);
    for (request, status) in [
        (format!("GET / HTTP/1.1\r\nCookie: {long}\r\n\r\n"), 431),
        (format!("GET /{long} HTTP/1.1\r\n\r\n"), 431),
        (format!("POST / HTTP/1.1\r\nContent-Length: 1000000000\r\n\r\n{long}"), 413),
        ("GET / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n".into(), 413),
        ("DELETE /metrics HTTP/1.1\r\nConnection: close\r\n\r\n".into(), 405),
        ("*1\r\n$4\r\nPING\r\n".into(), 400),
    ] {
        assert_eq!(http.exchange(request.as_bytes()).await.status, status, "{request:.60}");
    }
    assert_eq!(http.get("/metrics").await.status, 200);
    assert_eq!(server.call("PING").await.as_error(), None);
    assert_eq!(response(slow).await.status, 408);
    let mut received = String::new();
    within("an idle connection is closed", kept.read_to_string(&mut received)).await.unwrap();
    assert_eq!(received.matches("HTTP/1.1").count(), 1, "{received}");
}

#[tokio::test]
async fn idle_connections_make_way_for_a_probe() {
    let (_server, http) = start(&[]).await;
    let mut idle = Vec::new();
    for _ in 0..100 {
        idle.push(http.connect().await);
    }
    assert_eq!(http.get("/healthz").await.status, 200);
    // Had it timed out instead, it would have been answered.
    let read = within("the oldest is closed", idle[0].read(&mut [0])).await;
    assert_eq!(read.expect("an orderly close"), 0);
}

#[tokio::test]
async fn many_requests_cost_the_control_thread_next_to_nothing() {
    let (server, http) = start(&[]).await;
    // Nanoseconds on a processor, of the control thread and of the HTTP thread. Source: proc(5), `schedstat`.
    let busy_ns = || {
        ["carousel-server\n", "http\n"].map(|name| {
            let tasks = std::fs::read_dir(format!("/proc/{}/task", server.pid())).expect("it runs");
            let read =
                |task: &DirEntry, file| std::fs::read_to_string(task.path().join(file)).unwrap_or_default();
            let task = tasks.flatten().find(|task| read(task, "comm") == name).expect("the thread");
            read(&task, "schedstat").split(' ').next().and_then(|ns| ns.parse::<u64>().ok()).expect("a time")
        })
    };
    http.overview().await;
    let before = busy_ns();
    let requests = "GET /metrics HTTP/1.1\r\n\r\nGET /api/overview HTTP/1.1\r\n\r\n".repeat(200);
    let all = http.exchange(format!("{requests}GET /healthz HTTP/1.0\r\n\r\n").as_bytes()).await;
    assert_eq!(all.body.matches(" 200 OK\r\n").count(), 400);
    let after = busy_ns();
    let control_ns = after[0] - before[0];
    let http_ns = after[1] - before[1];
    assert!(2 * control_ns < http_ns, "control thread {control_ns} ns, HTTP thread {http_ns} ns");
}

#[tokio::test]
async fn a_port_in_use_stops_the_start_and_is_named() {
    let (mut server, http) = node(&[]);
    let _taken = TcpListener::bind(("127.0.0.1", http.0)).await.expect("a free port");
    let (status, log) = server.start_in_vain().await;
    assert!(!status.success() && log.contains("is in use") && log.contains("--admin-port"), "{log}");
}

#[tokio::test]
async fn a_node_that_waits_to_join_is_healthy_but_not_ready() {
    let (_server, http) = start(&[("join", &format!("127.0.0.1:{}", free_port()))]).await;
    http.await_readiness(503, "waiting to join a cluster").await;
    assert_eq!(http.get("/healthz").await.status, 200);
    assert_eq!(http.metric("carousel_ready").await, Some(0.0));
}

#[tokio::test]
async fn a_failover_shows_in_the_metrics_and_the_overview() {
    let (nodes, ports): (Vec<_>, Vec<_>) = (0..3).map(|_| node(&[SHORT_LEASE])).unzip();
    let mut cluster = Cluster::create_from(nodes).await;
    let http = ports[0];
    let lost = ports[2];
    http.await_metric("carousel_slots_down", 0.0).await;
    // The node refuses writes while a stall has cost it its lease.
    eventually("a write has waited for its commit", async || {
        for key in 0..20 {
            cluster.nodes[0].call(&format!("SET key{key} value")).await;
        }
        same(http.metric("carousel_commit_wait_seconds_sum").await > Some(0.0), true)
    })
    .await;
    assert!(http.metric("carousel_lease_renewals_total").await > Some(0.0));
    eventually("every node reports its activity", async || {
        same(http.overview().await["activity"].as_object().map(|nodes| nodes.len()), Some(3))
    })
    .await;

    cluster.nodes[2].kill();
    eventually("the failover is counted", async || {
        let counts = (
            http.metric("carousel_failovers_total").await,
            http.metric("carousel_failover_slots_total").await,
        );
        same(counts.0 >= Some(1.0) && counts.1 >= Some(5461.0), true).map_err(|_| format!("{counts:?}"))
    })
    .await;
    http.await_metric("carousel_slots_under_replicated", 16_384.0).await;
    http.await_metric("carousel_slots_down", 0.0).await;
    let event = format!("slots of {} are now served by", cluster.nodes[2].address());
    eventually(&event, async || same(http.overview().await["events"].to_string().contains(&event), true))
        .await;

    // Without a majority nothing can commit, but the node itself is in order.
    cluster.nodes[1].kill();
    http.await_metric("carousel_slots_down", 16_384.0).await;
    http.await_metric("carousel_lease_remaining_seconds", 0.0).await;
    assert!(http.metric("carousel_lease_expirations_total").await > Some(0.0));
    http.await_readiness(200, "ok").await;

    cluster.nodes[0].kill();
    cluster.nodes[2].start().await;
    lost.await_readiness(503, "not registered with the cluster yet").await;
    cluster.start_all().await;
    lost.await_readiness(200, "ok").await;
}
