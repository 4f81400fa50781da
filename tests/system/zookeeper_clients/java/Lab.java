import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.List;
import java.util.Timer;
import java.util.TimerTask;
import java.util.concurrent.Callable;
import org.apache.zookeeper.WatchedEvent;
import org.apache.zookeeper.Watcher;
import org.apache.zookeeper.ZooDefs;
import org.apache.zookeeper.data.ACL;
import org.apache.zookeeper.data.Id;

/** The worker protocol of workers.py: runs scenarios by name, Class.method, one after the other. */
public final class Lab {
    /** Of sessions that must live through whatever happens. */
    static final int SESSION_MS = 10_000;
    /** Of sessions whose end is awaited. */
    static final int SHORT_SESSION_MS = 2_000;
    static final long PATIENCE_MS = 30_000;
    /** Shortly before the test kills this program. */
    static final long HUNG_MS = 48_000;
    static final boolean IS_OPEN = System.getenv("LAB_LOGIN") == null;
    static final List<ACL> ONLY_EVE = IS_OPEN
            ? ZooDefs.Ids.CREATOR_ALL_ACL
            : Arrays.asList(new ACL(ZooDefs.Perms.ALL, new Id("digest", System.getenv("LAB_EVE"))));

    private static final BufferedReader IN =
            new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));

    /** Servers directly. */
    final String hosts;
    /** Servers through the network that can be cut. */
    final String relayed;
    /** Path of an empty node of the scenario's own. */
    final String root;

    private Lab(String hosts, String relayed, String root) {
        this.hosts = hosts;
        this.relayed = relayed;
        this.root = root;
    }

    public static void main(String[] arguments) throws Exception {
        String line;
        while ((line = IN.readLine()) != null) {
            String[] words = line.split(" ");
            System.out.println(verdict(words[1], new Lab(words[2], words[3], words[4])));
        }
        System.exit(0);
    }

    private static String verdict(String name, Lab lab) throws Exception {
        int dot = name.indexOf('.');
        Class<?> scenarios = Class.forName(name.substring(0, dot));
        Method scenario = scenarios.getDeclaredMethod(name.substring(dot + 1), Lab.class);
        Timer watchdog = new Timer(true);
        watchdog.schedule(new TimerTask() {
            public void run() {
                printStacks();
            }
        }, HUNG_MS);
        try {
            scenario.invoke(null, lab);
            return "PASS";
        } catch (InvocationTargetException failure) {
            failure.getCause().printStackTrace();
            return "FAIL " + String.valueOf(failure.getCause()).replace('\n', ' ');
        } finally {
            watchdog.cancel();
        }
    }

    /** Shows where the scenario and its clients wait. The test prints only the end of the log. */
    private static void printStacks() {
        Thread.getAllStackTraces().forEach((thread, frames) -> {
            if (thread.getName().matches("main|.*SendThread.*")) {
                System.err.println(thread.getName() + " is " + thread.getState());
                Arrays.stream(frames).limit(14).forEach(it -> System.err.println("  " + it));
            }
        });
    }

    /** Asks the test for what a client cannot do, and waits until it is done. */
    void ask(String request) throws IOException {
        System.out.println("@" + request);
        IN.readLine();
    }

    /**
     * Wraps a session's watcher, so that it learns of each connection only after SaslAuthenticated.
     * With Netty, the client drops a reply that arrives before its send thread has finished the
     * login, and the call then hangs.
     */
    static Watcher afterLogin(Watcher watcher) {
        return IS_OPEN ? watcher : new Watcher() {
            private WatchedEvent connected;

            @Override
            public void process(WatchedEvent event) {
                if (event.getType() != Event.EventType.None) {
                    watcher.process(event);
                    return;
                }
                WatchedEvent held = connected;
                connected = null;
                switch (event.getState()) {
                    case SyncConnected:
                    case ConnectedReadOnly:
                        connected = event;
                        break;
                    case SaslAuthenticated:
                        if (held != null) {
                            watcher.process(held);
                        }
                        break;
                    default:
                        watcher.process(event);
                }
            }
        };
    }

    static void check(boolean condition, String what) {
        if (!condition) {
            throw new AssertionError(what);
        }
    }

    static void equal(Object actual, Object expected) {
        check(expected.equals(actual), "expected " + expected + ", got " + actual);
    }

    /** Waits until the condition holds; an exception counts as not yet. */
    static void await(String what, Callable<Boolean> condition) throws InterruptedException {
        long deadline = System.nanoTime() + PATIENCE_MS * 1_000_000;
        Exception last = null;
        while (System.nanoTime() < deadline) {
            try {
                if (condition.call()) {
                    return;
                }
            } catch (Exception notYet) {
                last = notYet;
            }
            Thread.sleep(10);
        }
        throw new AssertionError("in vain: " + what, last);
    }

    interface Attempt {
        void run() throws Exception;
    }

    /** Runs what must fail with exactly this class of exception. */
    static void refused(Class<? extends Exception> kind, Attempt attempt) throws Exception {
        try {
            attempt.run();
        } catch (Exception refusal) {
            check(refusal.getClass() == kind, "expected " + kind.getName() + ", got " + refusal);
            return;
        }
        throw new AssertionError("expected " + kind.getName() + ", got an answer");
    }

    static byte[] bytes(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }
}
