package carousel.coordination;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicReference;

/** Asks the Sentinels for the master. */
final class Sentinels implements Topology {
    private final List<Address> sentinels;
    private final String master;
    private final Login login;
    private final Background background;

    Sentinels(List<Address> sentinels, String master, Login login, Background background) {
        this.sentinels = sentinels;
        this.master = master;
        this.login = login;
        this.background = background;
    }

    @Override
    public Address locate(Address failed, long timeoutMs, Limits limits) throws IOException, InterruptedException {
        // All are asked at once, because a hung node's Sentinel hangs too.
        List<Callable<Address>> questions = new ArrayList<>();
        AtomicReference<RuntimeException> refusal = new AtomicReference<>();
        for (Address sentinel : sentinels) {
            questions.add(() -> {
                try {
                    return ask(sentinel, timeoutMs, limits);
                } catch (RuntimeException error) {
                    refusal.set(error);
                    throw error;
                }
            });
        }
        try {
            return background.workers.invokeAny(questions);
        } catch (ExecutionException error) {
            if (refusal.get() != null) {
                throw refusal.get();
            }
            throw new IOException("no Sentinel names the master: " + error.getCause().getMessage(), error.getCause());
        }
    }

    private Address ask(Address sentinel, long timeoutMs, Limits limits) throws IOException, InterruptedException {
        List<String> question = List.of("SENTINEL", "GET-MASTER-ADDR-BY-NAME", master);
        Object reply = Pool.askOnce(sentinel, login, background, timeoutMs, limits, question);
        if (reply instanceof ServerException) {
            throw (ServerException) reply;
        }
        if (reply == null) {
            throw new IOException(sentinel + " knows no master named " + master);
        }
        List<?> address = Wire.list(reply, 2);
        return Wire.address(address.get(0), address.get(1));
    }
}
