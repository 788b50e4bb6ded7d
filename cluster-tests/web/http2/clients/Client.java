import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.concurrent.CompletableFuture;

/** The JDK's HttpClient. */
public class Client {
    static final int[] SIZES = {0, 1, 16_384, 65_537, 400_000};
    static final HttpClient CLIENT = HttpClient.newHttpClient();
    static String url;

    static byte[] content(int size) {
        var data = new byte[size];
        for (int at = 0; at < size; at++) {
            data[at] = (byte) ((size + at) % 251);
        }
        return data;
    }

    static HttpRequest get(String path) {
        return HttpRequest.newBuilder(URI.create(url + path)).build();
    }

    static HttpRequest post(String path, int size) {
        return HttpRequest.newBuilder(URI.create(url + path)).POST(BodyPublishers.ofByteArray(content(size))).build();
    }

    static <T> T body(HttpResponse<T> response) {
        if (response.statusCode() != 200) {
            throw new AssertionError(response);
        }
        return response.body();
    }

    static CompletableFuture<Void> verify(HttpRequest request, int size) {
        return CLIENT.sendAsync(request, BodyHandlers.ofByteArray()).thenAccept(response -> {
            if (!Arrays.equals(body(response), content(size))) {
                throw new AssertionError(request + ": wrong content of " + size + " bytes");
            }
        });
    }

    static void cancelTransfers() throws Exception {
        var upload = CLIENT.sendAsync(post("/ignored", 1_000_000), BodyHandlers.discarding());
        try (var download = body(CLIENT.send(get("/endless"), BodyHandlers.ofInputStream()))) {
            download.read();
        }
        if (upload.isDone()) {
            throw new AssertionError(upload.join());
        }
        upload.cancel(true);
    }

    static boolean hasNextRound() throws Exception {
        return body(CLIENT.send(get("/round"), BodyHandlers.ofString())).equals("next");
    }

    public static void main(String[] arguments) throws Exception {
        url = arguments[0];
        hasNextRound();
        var held = verify(post("/held", 600_000), 600_000);
        while (hasNextRound()) {
            var round = new ArrayList<CompletableFuture<Void>>();
            for (int size : SIZES) {
                round.add(verify(get("/data?" + size), size));
                round.add(verify(post("/echo", size), size));
            }
            cancelTransfers();
            round.forEach(CompletableFuture::join);
        }
        held.join();
    }
}
