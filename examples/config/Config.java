// Live configuration in Java 11 or newer. Prints all keys below app/ as they change.
//
// Java's HTTP client cannot use a unix socket, so enable the daemon's loopback port first:
// docs/guides/plain-requests.md#connect
//
//     java examples/config/Config.java http://127.0.0.1:7401

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.regex.Pattern;

class Config {
    static final HttpClient CLIENT = HttpClient.newHttpClient();

    static String call(String method, String url) throws IOException, InterruptedException {
        var request = HttpRequest.newBuilder(URI.create(url))
                .timeout(Duration.ofSeconds(70))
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

    public static void main(String[] args) throws InterruptedException {
        var daemon = args.length > 0 ? args[0] : "http://127.0.0.1:7401";
        long revision = 0, epoch = 0;
        while (true) {
            try {
                var position = "wait_after=" + revision + "&epoch=" + epoch;
                var state = call("GET", daemon + "/v1/kv?prefix=app/&timeout=50s&" + position);
                revision = number(state, "revision");
                epoch = number(state, "epoch");
                System.out.println("configuration: " + state);
            } catch (IOException error) {
                System.out.println("keeping the last values: " + error);
                Thread.sleep(1000);
            }
        }
    }
}
