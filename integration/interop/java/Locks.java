import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.*;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.*;
import org.apache.curator.framework.recipes.locks.*;
import org.apache.curator.retry.RetryForever;

/**
 * Curator's read-write lock and semaphore, controlled through standard input.
 *
 * Usage: Locks CONNECT RW_PATH SEMAPHORE_PATH LIMIT
 *
 * Commands: "read MS", "write MS" and "permits MS COUNT" wait up to MS milliseconds, and print "acquired true" or
 * "acquired false". "release" releases everything and prints "released".
 */
public class Locks {
    public static void main(String[] args) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.newClient(args[0], 4_000, 15_000, new RetryForever(100));
        client.start();
        client.blockUntilConnected();
        InterProcessReadWriteLock lock = new InterProcessReadWriteLock(client, args[1]);
        InterProcessSemaphoreV2 semaphore = new InterProcessSemaphoreV2(client, args[2], Integer.parseInt(args[3]));
        Deque<AutoCloseable> held = new ArrayDeque<>();
        System.out.println("ready");

        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ");
            if (words[0].equals("release")) {
                while (!held.isEmpty()) held.pop().close();
                System.out.println("released");
                continue;
            }
            long millis = Long.parseLong(words[1]);
            boolean acquired;
            if (words[0].equals("permits")) {
                Collection<Lease> leases = semaphore.acquire(Integer.parseInt(words[2]), millis, TimeUnit.MILLISECONDS);
                acquired = leases != null;
                if (acquired) held.addAll(leases);
            } else {
                InterProcessMutex mutex = words[0].equals("read") ? lock.readLock() : lock.writeLock();
                acquired = mutex.acquire(millis, TimeUnit.MILLISECONDS);
                if (acquired) held.push(mutex::release);
            }
            System.out.println("acquired " + acquired);
        }
        client.close();
    }
}
