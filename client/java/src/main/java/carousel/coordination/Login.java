package carousel.coordination;

import java.io.IOException;
import java.util.List;
import javax.net.ssl.SSLContext;

/** What a new connection presents and selects. It is no record, whose {@code toString} would show the password. */
final class Login {
    final SSLContext tls;
    private final String user;
    private final String password;
    private final int database;

    /** Each of the first three may be null. */
    Login(SSLContext tls, String user, String password, int database) {
        this.tls = tls;
        this.user = user;
        this.password = password;
        this.database = database;
    }

    void perform(Connection connection) throws IOException {
        if (password != null) {
            try {
                connection.call(user == null ? List.of("AUTH", password) : List.of("AUTH", user, password));
            } catch (ServerException refusal) {
                throw withoutEcho(refusal);
            }
        }
        if (database != 0) {
            connection.call(List.of("SELECT", database));
        }
    }

    /** A server that does not know the command repeats its arguments, so none of the reply's text is kept. */
    private static ServerException withoutEcho(ServerException refusal) {
        if (refusal.isOutage()) {
            return new ServerException("TRYAGAIN the server takes no login now");
        }
        if (refusal.getMessage().startsWith("ERR this port requires TLS")) {
            return new ServerException("ERR this port requires TLS: connect with rediss://");
        }
        return new ServerException(refusal.code().equals("WRONGPASS")
            ? "WRONGPASS the user or the password is wrong, or the user is disabled"
            : "ERR the server has refused the login; it may have no password");
    }
}
