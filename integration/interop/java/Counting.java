import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.atomic.AtomicValue;
import org.apache.curator.framework.recipes.atomic.DistributedAtomicLong;
import org.apache.curator.retry.RetryNTimes;

/** Increments a DistributedAtomicLong until it is killed, and prints each new count. Arguments: connect string, path. */
public class Counting {
  public static void main(String[] arguments) throws Exception {
    // Curator can apply an increment twice if it retries after a lost connection, so the client does not retry.
    CuratorFramework curator = CuratorFrameworkFactory.newClient(arguments[0], new RetryNTimes(0, 0));
    curator.start();
    curator.blockUntilConnected();
    DistributedAtomicLong counter = new DistributedAtomicLong(curator, arguments[1], new RetryNTimes(10, 1));
    while (true) {
      AtomicValue<Long> result = counter.increment();
      if (result.succeeded()) System.out.print("count " + result.postValue() + "\n");
      Thread.sleep(2);
    }
  }
}
