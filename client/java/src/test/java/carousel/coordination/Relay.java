package carousel.coordination;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.UnaryOperator;

/** A relay to the test's node, with the same port on another loopback address. It can hold and change requests. */
final class Relay implements AutoCloseable {
    static final String HOST = "127.0.0.2";
    private static final int PORT = Integer.getInteger("node");
    private static final int PIECE_BYTES = 1 << 16;

    final AtomicInteger accepted = new AtomicInteger();
    final AtomicLong replyBytes = new AtomicLong();
    /** Returns what the node gets in place of a piece of the requests. It may block. */
    volatile UnaryOperator<String> rewrite = UnaryOperator.identity();
    /** Sees each piece of the replies, with the last piece of requests on its connection. */
    volatile Observer observer = (request, reply) -> { };
    private final ServerSocket listener = new ServerSocket(PORT, 1024, InetAddress.getByName(HOST));
    private final List<Socket> sockets = new CopyOnWriteArrayList<>();
    private final CompletableFuture<Void> acceptingEnded = new CompletableFuture<>();
    private volatile CompletableFuture<Void> gate = CompletableFuture.completedFuture(null);

    interface Observer {
        void see(String request, String reply);
    }

    private final class Link {
        private final Socket client;
        private final Socket node = new Socket("127.0.0.1", PORT);
        private volatile String request = "";

        private Link(Socket client) throws IOException {
            this.client = client;
            client.setTcpNoDelay(true);
            node.setTcpNoDelay(true);
            sockets.addAll(List.of(client, node));
        }

        /** The node's side stays open when the client has gone, so that a held request still runs. */
        private Void passRequests() throws IOException {
            for (String piece = read(client); piece != null; piece = read(client)) {
                gate.join();
                request = rewrite.apply(piece);
                write(node, request);
            }
            return null;
        }

        private Void passReplies() throws IOException {
            try (client) {
                for (String piece = read(node); piece != null; piece = read(node)) {
                    replyBytes.addAndGet(piece.length());
                    observer.see(request, piece);
                    write(client, piece);
                }
            }
            return null;
        }
    }

    Relay() throws IOException {
        Support.inThread(this::acceptLinks);
    }

    private Void acceptLinks() throws IOException {
        try {
            while (true) {
                Link link = new Link(listener.accept());
                accepted.incrementAndGet();
                Support.inThread(link::passRequests);
                Support.inThread(link::passReplies);
            }
        } finally {
            acceptingEnded.complete(null);
        }
    }

    String uri() {
        return "redis://" + HOST + ":" + PORT;
    }

    /** Acts as a hung node: it accepts connections, and answers nothing. */
    void hang() {
        gate = new CompletableFuture<>();
    }

    void resume() {
        gate.complete(null);
    }

    void breakConnections() throws IOException {
        for (Socket socket : sockets) {
            socket.close();
        }
    }

    @Override
    public void close() throws IOException {
        listener.close();
        // The port is free only when the thread has left `accept`.
        acceptingEnded.join();
        breakConnections();
        resume();
    }

    private static String read(Socket socket) throws IOException {
        byte[] piece = new byte[PIECE_BYTES];
        int length = socket.getInputStream().read(piece);
        return length < 0 ? null : new String(piece, 0, length, StandardCharsets.ISO_8859_1);
    }

    private static void write(Socket socket, String piece) throws IOException {
        socket.getOutputStream().write(piece.getBytes(StandardCharsets.ISO_8859_1));
    }
}
