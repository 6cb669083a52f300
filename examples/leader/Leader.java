// Leader election in Java 11 or newer. Start several copies, and only one works at a time.
//
// Java's HTTP client cannot use a unix socket, so enable the daemon's loopback port first:
// docs/guides/applications.md#connect
//
//     java examples/leader/Leader.java http://127.0.0.1:7401

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.UUID;
import java.util.regex.Pattern;

class Leader {
    static final HttpClient CLIENT = HttpClient.newHttpClient();
    static final Pattern TOKEN = Pattern.compile("\"token\":(\\d+)");

    static long post(String url) throws IOException, InterruptedException {
        var request = HttpRequest.newBuilder(URI.create(url))
                .timeout(Duration.ofSeconds(5))
                .POST(HttpRequest.BodyPublishers.noBody());
        var response = CLIENT.send(request.build(), HttpResponse.BodyHandlers.ofString());
        var token = TOKEN.matcher(response.body());
        if (response.statusCode() != 200 || !token.find()) {
            throw new IOException(response.body().strip());
        }
        return Long.parseLong(token.group(1));
    }

    // Your work goes here. Finish before the deadline, and send the token with each database write.
    static void work(long deadline, long token) {
        long now = System.currentTimeMillis();
        long left = (deadline - System.nanoTime()) / 1_000_000;
        System.out.println(now + " leading with token " + token + " for " + left + " ms");
    }

    public static void main(String[] args) throws InterruptedException {
        var daemon = args.length > 0 ? args[0] : "http://127.0.0.1:7401";
        var id = UUID.randomUUID(); // Two copies with the same id would both lead.
        while (true) {
            long deadline = System.nanoTime() + 5_000_000_000L; // Read before the request.
            try {
                work(deadline, post(daemon + "/v1/lead/billing?for=5s&id=" + id));
            } catch (IOException error) {
                System.out.println("standing by: " + error);
            }
            Thread.sleep(1000);
        }
    }
}
