import java.lang.management.ManagementFactory;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.UUID;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.api.transaction.CuratorOp;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.RetryOneTime;
import org.apache.curator.x.discovery.ServiceCache;
import org.apache.curator.x.discovery.ServiceDiscoveryBuilder;
import org.apache.curator.x.discovery.ServiceInstance;
import org.apache.curator.x.discovery.UriSpec;
import org.apache.curator.x.discovery.details.JsonInstanceSerializer;
import org.apache.curator.x.discovery.details.ServiceCacheListener;
import org.apache.curator.x.discovery.strategies.RoundRobinStrategy;

/** The workload of `quorate bench discovery` with Curator's ServiceCache. Arguments: SERVER INSTANCES CALLERS ROUNDS. */
public class DiscoveryScale {
    /** The fields of Spring's payload. */
    public static class Payload {
        public String id;
        public String name = "payments";
        public Map<String, String> metadata = new TreeMap<>(Map.of("instance_status", "UP", "nonce", NONCE));
    }

    static final String NONCE = UUID.randomUUID().toString();
    static final String ROOT = "/bench-" + NONCE;
    static final JsonInstanceSerializer<Payload> JSON = new JsonInstanceSerializer<>(Payload.class);

    public static void main(String[] args) throws Exception {
        int instances = Integer.parseInt(args[1]), callers = Integer.parseInt(args[2]), rounds = Integer.parseInt(args[3]);
        CuratorFramework writer = connect(args[0]);
        writer.create().creatingParentsIfNeeded().forPath(ROOT + "/payments");
        for (int n = 0; n < instances; n += 100) {
            writer.transaction().forOperations(creations(writer, Math.min(100, instances - n)));
        }

        List<CuratorFramework> clients = new ArrayList<>();
        for (int n = 0; n < callers; n++) clients.add(connect(args[0]));
        long withoutCaches = liveHeap();
        Semaphore notified = new Semaphore(0);
        List<ServiceCache<Payload>> caches = new ArrayList<>();
        for (CuratorFramework client : clients) {
            ServiceCache<Payload> cache = ServiceDiscoveryBuilder.builder(Payload.class).client(client).basePath(ROOT)
                    .build().serviceCacheBuilder().name("payments").build();
            cache.start();
            RoundRobinStrategy<Payload> strategy = new RoundRobinStrategy<>();
            cache.addListener(new ServiceCacheListener() {
                public void cacheChanged() {
                    try {
                        strategy.getInstance(cache);
                    } catch (Exception error) {
                        throw new IllegalStateException(error);
                    }
                    notified.release();
                }

                public void stateChanged(CuratorFramework source, ConnectionState state) {}
            });
            caches.add(cache);
        }
        long cacheBytes = (liveHeap() - withoutCaches) / callers;

        // The first pass lets the JIT compile. Its instances are removed again.
        double[] ms = new double[rounds];
        long cpu = 0;
        for (boolean warmsUp : new boolean[] {true, false}) {
            notified.drainPermits();
            cpu = -cpuNanos();
            for (int round = 0; round < rounds; round++) {
                long since = System.nanoTime();
                String path = writer.transaction().forOperations(creations(writer, 1)).get(0).getForPath();
                await(notified, callers);
                ms[round] = (System.nanoTime() - since) / 1e6;
                if (warmsUp) {
                    writer.delete().forPath(path);
                    await(notified, callers);
                }
            }
            cpu += cpuNanos();
        }
        for (ServiceCache<Payload> cache : caches) {
            if (cache.getInstances().size() != instances + rounds) throw new IllegalStateException("a cache is behind");
        }
        Arrays.sort(ms);
        System.out.println(cpu / 1e3 / rounds / callers + " " + ms[rounds / 2] + " " + cacheBytes);
        System.exit(0);
    }

    static List<CuratorOp> creations(CuratorFramework writer, int count) throws Exception {
        List<CuratorOp> operations = new ArrayList<>();
        for (int n = 0; n < count; n++) {
            Payload payload = new Payload();
            payload.id = UUID.randomUUID().toString();
            ServiceInstance<Payload> instance = new ServiceInstance<>("payments", payload.id, "10.0.0.7", 8080, null, payload,
                    0, org.apache.curator.x.discovery.ServiceType.DYNAMIC, new UriSpec("{scheme}://{address}:{port}"));
            operations.add(writer.transactionOp().create().forPath(ROOT + "/payments/" + payload.id, JSON.serialize(instance)));
        }
        return operations;
    }

    static CuratorFramework connect(String server) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.newClient(server, new RetryOneTime(1000));
        client.start();
        if (!client.blockUntilConnected(60, TimeUnit.SECONDS)) throw new IllegalStateException("cannot connect to " + server);
        return client;
    }

    static void await(Semaphore notified, int callers) throws Exception {
        if (!notified.tryAcquire(callers, 60, TimeUnit.SECONDS)) throw new IllegalStateException("a caller missed a change");
    }

    static long liveHeap() {
        System.gc();
        return ManagementFactory.getMemoryMXBean().getHeapMemoryUsage().getUsed();
    }

    static long cpuNanos() {
        return ((com.sun.management.OperatingSystemMXBean) ManagementFactory.getOperatingSystemMXBean()).getProcessCpuTime();
    }
}
