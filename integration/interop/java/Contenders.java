import java.util.*;
import java.util.concurrent.*;
import org.apache.curator.framework.*;
import org.apache.curator.framework.recipes.leader.*;
import org.apache.curator.framework.recipes.locks.*;
import org.apache.curator.retry.RetryNTimes;

/**
 * Curator's locks and elections, with a retry policy that allows no retry.
 *
 * Usage: Contenders CONNECT. integration/tests/interop/contenders.rs describes the commands.
 */
public class Contenders {
    record Contender(Future<?> granted, AutoCloseable leave, Callable<Collection<String>> list) {}

    static final ExecutorService THREADS = Executors.newCachedThreadPool();

    public static void main(String[] arguments) throws Exception {
        // The jars of Spring include Logback, which writes to standard output.
        System.setProperty("slf4j.provider", "org.slf4j.helpers.NOP_FallbackServiceProvider");
        CuratorFramework client = CuratorFrameworkFactory.newClient(arguments[0], new RetryNTimes(0, 0));
        client.start();
        client.blockUntilConnected();
        Map<String, Contender> contenders = new HashMap<>();
        for (String line; (line = IO.readln()) != null; ) {
            String[] words = line.split(" ");
            String path = words[1];
            String reply = "ok";
            try {
                switch (words[0]) {
                    case "join" -> contenders.put(path, join(client, path, words[2]));
                    case "wait" -> contenders.get(path).granted.get(Long.parseLong(words[2]), TimeUnit.SECONDS);
                    case "list" -> reply = String.join("\t", contenders.get(path).list.call());
                    case "leave" -> contenders.remove(path).leave.close();
                    default -> throw new IllegalArgumentException(line);
                }
            } catch (TimeoutException _) {
                reply = "waiting";
            } catch (ExecutionException error) {
                reply = error.getCause().toString();
            }
            IO.println("> " + reply);
        }
        System.exit(0);
    }

    static Contender join(CuratorFramework client, String path, String recipe) throws Exception {
        return switch (recipe) {
            case "InterProcessMutex" -> lock(new InterProcessMutex(client, path));
            case "readLock" -> lock(new InterProcessReadWriteLock(client, path).readLock());
            case "writeLock" -> lock(new InterProcessReadWriteLock(client, path).writeLock());
            case "LeaderLatch" -> latch(new LeaderLatch(client, path, "java"));
            case "LeaderSelector" -> selector(client, path);
            default -> throw new IllegalArgumentException(recipe);
        };
    }

    static Contender lock(InterProcessMutex mutex) {
        // Only the thread that has acquired a lock can release it.
        ExecutorService owner = Executors.newSingleThreadExecutor();
        Future<?> granted = owner.submit(() -> { mutex.acquire(); return null; });
        AutoCloseable leave = () -> {
            owner.submit(() -> { mutex.release(); return null; }).get();
            owner.shutdown();
        };
        return new Contender(granted, leave, mutex::getParticipantNodes);
    }

    static Contender latch(LeaderLatch latch) throws Exception {
        latch.start();
        Future<?> granted = THREADS.submit(() -> { latch.await(); return null; });
        return new Contender(granted, latch, () -> ids(latch.getLeader(), latch.getParticipants()));
    }

    static Contender selector(CuratorFramework client, String path) {
        CompletableFuture<Void> granted = new CompletableFuture<>();
        LeaderSelector selector = new LeaderSelector(client, path, new LeaderSelectorListenerAdapter() {
            @Override public void takeLeadership(CuratorFramework client) throws InterruptedException {
                granted.complete(null);
                // Closing the selector interrupts this.
                Thread.sleep(Long.MAX_VALUE);
            }
        });
        selector.setId("java");
        selector.start();
        return new Contender(granted, selector, () -> ids(selector.getLeader(), selector.getParticipants()));
    }

    static List<String> ids(Participant leader, Collection<Participant> participants) {
        List<String> ids = new ArrayList<>(List.of(leader.getId()));
        participants.forEach(participant -> ids.add(participant.getId()));
        return ids;
    }
}
