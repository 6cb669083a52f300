// A leader that works for hours, in Java 17 or newer. Start several copies, and only one consumes.
//
//     QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock java examples/consumer/Consumer.java

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.IOException;
import java.net.StandardProtocolFamily;
import java.net.UnixDomainSocketAddress;
import java.nio.channels.Channels;
import java.nio.channels.SocketChannel;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.FutureTask;
import java.util.concurrent.ScheduledExecutorService;
import java.util.regex.Pattern;

class Consumer {
    // The milliseconds that your work needs to stop.
    static final long GRACE = 2000;
    // Covers the pause between renewals, an outage of 3 s, and a retry.
    static final long RENEW_WITHIN = 4000;

    static final String SOCKET =
            System.getenv().getOrDefault("QUORUMD_SOCKET", "/run/quorumd/quorumd.sock");
    static final Pattern TOKEN = Pattern.compile("\"token\":(\\d+)[,}]");
    static final Pattern DETAIL = Pattern.compile("\"detail\":\"(.*?)\"[,}]");
    static final ScheduledExecutorService TIMERS = Executors.newScheduledThreadPool(1, task -> {
        var thread = new Thread(task);
        thread.setDaemon(true);
        return thread;
    });

    static volatile boolean stopping;
    static volatile Runnable interruptWork = () -> {};

    // Status 409: it is not this copy's turn.
    @SuppressWarnings("serial")
    static class Refused extends IOException {
        Refused(String detail) {
            super(detail);
        }
    }

    // Java's HTTP client cannot use a unix socket, and the daemon cannot watch a pid over TCP.
    static String request(String method, String path) throws IOException {
        var channel = SocketChannel.open(StandardProtocolFamily.UNIX);
        TIMERS.schedule(() -> {
            channel.close(); // A channel has no timeout of its own.
            return null;
        }, 5000, MILLISECONDS);

        try (channel) {
            channel.connect(UnixDomainSocketAddress.of(SOCKET));
            var head = method + " " + path + " HTTP/1.1\r\nHost: q\r\nConnection: close\r\n\r\n";
            channel.write(UTF_8.encode(head));
            var response = new String(Channels.newInputStream(channel).readAllBytes(), UTF_8);
            var body = response.substring(response.indexOf("\r\n\r\n") + 1).strip();
            if (response.startsWith("HTTP/1.1 200")) {
                return body;
            }
            var detail = DETAIL.matcher(body);
            var text = detail.find() ? detail.group(1) : "the response is incomplete";
            throw response.startsWith("HTTP/1.1 409") ? new Refused(text) : new IOException(text);
        }
    }

    static long requestStep(String path) throws IOException {
        var token = TOKEN.matcher(request("POST", path));
        if (!token.find()) {
            throw new IOException("the response is incomplete");
        }
        return Long.parseLong(token.group(1));
    }

    static long monotonicMillis() {
        return System.nanoTime() / 1_000_000;
    }

    // Your work goes here. End within GRACE of the interrupt, and send the token with each write.
    static void work(long token) throws InterruptedException {
        try {
            while (!Thread.interrupted()) {
                System.out.println(System.currentTimeMillis() + " consuming with token " + token);
                Thread.sleep(500);
            }
        } finally {
            Thread.sleep(200); // Stands for your clean-up.
            System.out.println(System.currentTimeMillis() + " stopped with token " + token);
        }
    }

    // Runs the work, and renews the step until the work has ended or the leadership is lost.
    static void lead(String path, long token, long stopAt)
            throws InterruptedException, ExecutionException {
        var task = new FutureTask<Void>(() -> {
            work(token);
            return null;
        });
        var worker = new Thread(task);
        Runnable interrupt = () -> task.cancel(true); // Only once, which spares the clean-up.
        // The timer fires even while a request hangs.
        var timer = TIMERS.schedule(interrupt, stopAt - monotonicMillis(), MILLISECONDS);
        interruptWork = interrupt;
        if (!stopping) { // An earlier shutdown has missed this task.
            worker.start();
        }

        worker.join(500);
        while (worker.isAlive() && monotonicMillis() < stopAt) {
            long sent = monotonicMillis();
            try {
                if (requestStep(path) != token || !timer.cancel(false)) { // wait would delay a 409.
                    break;
                }
                stopAt = sent + RENEW_WITHIN;
                timer = TIMERS.schedule(interrupt, stopAt - monotonicMillis(), MILLISECONDS);
                worker.join(500);
            } catch (Refused error) {
                break;
            } catch (IOException error) {
                worker.join(200);
            }
        }

        interrupt.run();
        worker.join();
        if (!task.isCancelled()) {
            task.get(); // An exception of the work ends the process, as a crash.
        }
    }

    // On SIGTERM, the JVM exits with status 143 as soon as this returns.
    static void shutDown(Thread main) {
        stopping = true;
        interruptWork.run(); // The main thread may be waiting for a response.
        try {
            main.join(30_000); // Without a limit, System.exit in the work would hang forever.
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
        }
    }

    public static void main(String[] args) throws InterruptedException, ExecutionException {
        var main = Thread.currentThread();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> shutDown(main)));

        var id = UUID.randomUUID(); // Two copies with the same id could both lead.
        // pid hands over at exit. Omit it unless the work is fenced or idempotent, and in this JVM.
        long pid = ProcessHandle.current().pid();
        var path = "/v1/lead/orders?for=" + (RENEW_WITHIN + GRACE) + "ms&id=" + id + "&pid=" + pid;
        var reported = "";
        while (!stopping) {
            long stopAt = monotonicMillis() + RENEW_WITHIN; // Read the clock before the request.
            try {
                long token = requestStep(path + "&wait=1s");
                reported = "";
                if (monotonicMillis() < stopAt && !stopping) {
                    lead(path, token, stopAt);
                }
            } catch (IOException error) {
                // A timeout has no message.
                var cause = Objects.requireNonNullElse(error.getMessage(), "no response");
                var state = error instanceof Refused ? "standing by" : "standing by: " + cause;
                if (!state.equals(reported)) {
                    System.out.println(state);
                    reported = state;
                }
                if (!(error instanceof Refused)) { // After a 409, the daemon has already waited.
                    Thread.sleep(1000);
                }
            }
        }

        try {
            request("DELETE", path); // Without this request, the exit would count as a crash.
        } catch (IOException error) {
            System.out.println("cannot resign: " + error);
        }
    }
}
