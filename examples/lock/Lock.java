// A lock in Java 11 or newer. Start several copies, and they take turns.
//
// Java's HTTP client cannot use a unix socket, so enable the daemon's loopback port first:
// docs/guides/plain-requests.md#connect
//
//     java examples/lock/Lock.java http://127.0.0.1:7401

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.regex.Pattern;

class Lock {
    static final HttpClient CLIENT = HttpClient.newHttpClient();

    static String call(String method, String url) throws IOException, InterruptedException {
        var request = HttpRequest.newBuilder(URI.create(url))
                .timeout(Duration.ofSeconds(30))
                .method(method, HttpRequest.BodyPublishers.noBody());
        var response = CLIENT.send(request.build(), HttpResponse.BodyHandlers.ofString());
        if (response.statusCode() != 200) {
            throw new IOException(response.body().strip());
        }
        return response.body().strip();
    }

    // Stands in for your JSON library.
    static long number(String json, String field) {
        var matches = Pattern.compile("\"" + field + "\":(\\d+)").matcher(json).results();
        return Long.parseLong(matches.findFirst().orElseThrow().group(1));
    }

    // Your work goes here. Finish before the deadline, and send the token with each database write.
    static void work(long deadline, long token) {
        long now = System.currentTimeMillis();
        long left = (deadline - System.nanoTime()) / 1_000_000;
        System.out.println(now + " locked with token " + token + " for " + left + " ms");
    }

    public static void main(String[] args) throws IOException, InterruptedException {
        var daemon = args.length > 0 ? args[0] : "http://127.0.0.1:7401";
        long sent = System.nanoTime(); // Read the clock before the request.
        var lock = call("POST", daemon + "/v1/locks/order-17?for=5s&wait=20s");
        try {
            work(sent + number(lock, "until_ms") * 1_000_000, number(lock, "token"));
        } finally {
            try {
                call("DELETE", daemon + "/v1/locks/order-17?token=" + number(lock, "token"));
            } catch (IOException error) {
                // The lock ends by itself.
            }
        }
    }
}
