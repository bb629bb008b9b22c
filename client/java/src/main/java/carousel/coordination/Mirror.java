package carousel.coordination;

import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.SortedMap;
import java.util.TreeMap;

/** A copy of one key, or of the tracked keys with a prefix. One thread uses it at a time. */
final class Mirror {
    /** Keys or events per request. */
    private static final int PAGE_SIZE = 500;

    private final Transport requests;
    private final String key;
    private final List<Object> options;
    private SortedMap<String, Row> rows = new TreeMap<>();
    private long cursor;
    private boolean isStale = true;

    /** The value is a byte array, the list of a lock's holders, or null. */
    private record Row(long version, long created, Object value) {
    }

    private Mirror(Transport requests, String key, List<Object> options) {
        this.requests = requests;
        this.key = Objects.requireNonNull(key);
        this.options = options;
    }

    static Mirror ofKey(Transport requests, String key) {
        return new Mirror(requests, key, List.of());
    }

    static Mirror ofPrefix(Transport requests, String prefix) {
        return new Mirror(requests, prefix, List.of("PREFIX", "COUNT", PAGE_SIZE));
    }

    /** The cursor is that of the first page, so later pages may be newer than it. */
    Mirror read(Limits limits) throws InterruptedException {
        List<Object> command = Wire.concat(List.of("CO.GET", key), options);
        List<?> first = Wire.list(requests.call(new Request(command), limits), 2);
        SortedMap<String, Row> found = new TreeMap<>();
        List<?> page = Wire.list(first.get(1), 0);
        while (true) {
            Object lastName = null;
            for (Object each : page) {
                List<?> row = Wire.list(each, 5);
                lastName = row.get(0);
                found.put(Wire.text(lastName), new Row(Wire.number(row.get(1)), Wire.number(row.get(2)), row.get(4)));
            }
            if (page.size() < PAGE_SIZE) {
                break;
            }
            Request next = new Request(Wire.concat(command, List.of("AFTER", lastName)));
            page = Wire.list(Wire.list(requests.call(next, limits), 2).get(1), 0);
        }
        cursor = Wire.number(first.get(0));
        rows = found;
        isStale = false;
        return this;
    }

    /** Waits for changes, but not for long. After an exception, the next call goes on at the same place. */
    void advance(Limits limits) throws InterruptedException {
        if (!isStale) {
            try {
                Request request = Request.blocking(Wire.concat(List.of("CO.WATCH", key, cursor), options));
                List<?> reply = Wire.list(requests.call(request, limits), 2);
                Wire.list(reply.get(1), 0).forEach(event -> apply(Wire.list(event, 4)));
                cursor = Wire.number(reply.get(0));
            } catch (ServerException error) {
                if (!error.code().equals("COMPACTED")) {
                    throw error;
                }
                isStale = true;
            }
            // A key that is absent or untracked has no events for plain writes, so it is polled.
            isStale |= options.isEmpty() && rows.values().stream().allMatch(row -> row.version() == Versioned.UNTRACKED);
        }
        if (isStale) {
            read(limits);
        }
    }

    private void apply(List<?> event) {
        long revision = Wire.number(event.get(0));
        String name = Wire.text(event.get(2));
        Row old = rows.get(name);
        if (old != null && old.version() > revision) {
            return;
        }
        if (Wire.text(event.get(1)).equals("del")) {
            rows.remove(name);
        } else if (event.get(3) == null) {
            // An event has no value for a lock, or for a long string.
            isStale = true;
        } else {
            boolean isNew = old == null || old.version() == Versioned.UNTRACKED;
            rows.put(name, new Row(revision, isNew ? revision : old.created(), event.get(3)));
        }
    }

    boolean isEmpty() {
        return rows.isEmpty();
    }

    Optional<Versioned> value() {
        if (!rows.values().stream().allMatch(row -> row.value() instanceof byte[])) {
            throw new CoordinationException("the key \"" + key + "\" is not a string", null);
        }
        return values().values().stream().findFirst();
    }

    SortedMap<String, Versioned> values() {
        SortedMap<String, Versioned> strings = new TreeMap<>();
        rows.forEach((name, row) -> {
            if (row.value() instanceof byte[]) {
                strings.put(name, new Versioned(Wire.text(row.value()), row.version()));
            }
        });
        return Collections.unmodifiableSortedMap(strings);
    }

    /** The longest-standing first. */
    List<Instance> instances() {
        return rows.entrySet().stream()
            .filter(each -> each.getValue().value() instanceof byte[])
            .sorted(Comparator.comparingLong(each -> each.getValue().created()))
            .map(each -> new Instance(each.getKey().substring(key.length()), Wire.text(each.getValue().value())))
            .toList();
    }

    List<Holder> holders() {
        List<Holder> holders = new ArrayList<>();
        for (Row row : rows.values()) {
            if (!(row.value() instanceof List)) {
                throw new CoordinationException("the key \"" + key + "\" is not a lock", null);
            }
            for (Object each : (List<?>) row.value()) {
                List<?> holder = Wire.list(each, 4);
                holders.add(new Holder(Wire.number(holder.get(0)), holder.get(3) == null ? "" : Wire.text(holder.get(3))));
            }
        }
        return List.copyOf(holders);
    }
}
