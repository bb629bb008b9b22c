import carousel.coordination.Coordinator;
import carousel.coordination.Watch;
import java.util.Arrays;

/** The Java library's part of benches/libraries/measure. */
final class Cycles {
    private Cycles() {
    }

    private interface Cycle {
        void run(int number) throws InterruptedException;
    }

    private static long medianUs(int cycles, Cycle cycle) throws InterruptedException {
        long[] timesUs = new long[cycles];
        for (int number = 0; number < cycles; number++) {
            long began = System.nanoTime();
            cycle.run(number);
            timesUs[number] = (System.nanoTime() - began) / 1000;
        }
        Arrays.sort(timesUs);
        return timesUs[cycles / 2];
    }

    public static void main(String[] arguments) throws InterruptedException {
        int heldLocks = Integer.parseInt(arguments[1]);
        String padding = "0".repeat(Integer.parseInt(arguments[2]));
        int cycles = Integer.parseInt(arguments[3]);
        try (Coordinator coordinator = Coordinator.create("redis://127.0.0.1:" + arguments[0]);
             Watch<?> values = coordinator.watchValue("java:value")) {
            for (int number = 0; number < heldLocks; number++) {
                coordinator.lock("held:" + number);
            }
            values.next();
            long lockUs = medianUs(cycles, number -> coordinator.lock("java:lock").close());
            long watchUs = medianUs(cycles, number -> {
                coordinator.put("java:value", padding + number);
                values.next();
            });
            System.out.println(lockUs + " " + watchUs);
        }
    }
}
