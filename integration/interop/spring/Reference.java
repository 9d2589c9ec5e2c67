import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import com.fasterxml.jackson.databind.ObjectMapper;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.provider.zookeeper.curator.ZookeeperCuratorLockProvider;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryNTimes;
import org.springframework.boot.context.config.ConfigDataEnvironmentPostProcessor;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.ConfigurationPropertySources;
import org.springframework.cloud.zookeeper.config.ZookeeperPropertySource;
import org.springframework.core.env.MapPropertySource;
import org.springframework.core.env.StandardEnvironment;
import org.springframework.scheduling.support.CronExpression;
import org.springframework.util.StringUtils;
import org.springframework.util.unit.DataSize;

/**
 * Evaluates requests with Spring and ShedLock. Reads one JSON array of strings per line, and prints "result " followed by
 * the result in JSON, which is "error" if the library threw an exception.
 */
public class Reference {
  public record Server(String host, Integer port) {}

  public enum Mode { FAIL_FAST, RETRY }

  private static final Map<String, Bindable<?>> TYPES = Map.ofEntries(
      Map.entry("string", Bindable.of(String.class)),
      Map.entry("int", Bindable.of(Integer.class)),
      Map.entry("double", Bindable.of(Double.class)),
      Map.entry("bool", Bindable.of(Boolean.class)),
      Map.entry("enum", Bindable.of(Mode.class)),
      Map.entry("duration", Bindable.of(Duration.class)),
      Map.entry("size", Bindable.of(DataSize.class)),
      Map.entry("strings", Bindable.listOf(String.class)),
      Map.entry("ints", Bindable.listOf(Integer.class)),
      Map.entry("map", Bindable.mapOf(String.class, Integer.class)),
      Map.entry("texts", Bindable.mapOf(String.class, String.class)),
      Map.entry("server", Bindable.of(Server.class)),
      Map.entry("servers", Bindable.listOf(Server.class)));

  private static CuratorFramework curator;
  private static Optional<SimpleLock> lock = Optional.empty();

  public static void main(String[] arguments) throws Exception {
    ((ch.qos.logback.classic.Logger) org.slf4j.LoggerFactory.getLogger("ROOT")).setLevel(ch.qos.logback.classic.Level.OFF);
    curator = CuratorFrameworkFactory.newClient(arguments[0], new RetryNTimes(10, 500));
    curator.start();
    curator.blockUntilConnected();
    var json = new ObjectMapper();
    var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String line; (line = input.readLine()) != null; ) {
      var request = json.readValue(line, String[].class);
      Object result;
      try {
        result = evaluate(request);
      } catch (RuntimeException exception) {
        exception.printStackTrace();
        result = "error";
      }
      System.out.println("result " + json.writeValueAsString(result));
    }
    System.exit(0);
  }

  private static Object evaluate(String[] request) throws Exception {
    // The Rust client may be connected to another member, so catch up with its writes.
    if (!request[0].equals("cron")) curator.getZookeeperClient().getZooKeeper().sync("/", (code, path, context) -> {}, null);
    return switch (request[0]) {
      case "cron" -> dueTimes(request[1], request[2], Long.parseLong(request[3]), Integer.parseInt(request[4]));
      case "bind" -> bind(request[1], request[2], request[3]);
      case "file" -> bindFile(request[1], request[2], request[3]);
      case "lock" -> {
        var configuration = new LockConfiguration(Instant.now(), request[1], Duration.ofHours(1), Duration.ZERO);
        var acquired = new ZookeeperCuratorLockProvider(curator).lock(configuration);
        if (acquired.isPresent()) lock = acquired;
        yield acquired.isPresent();
      }
      case "unlock" -> {
        lock.orElseThrow().unlock();
        yield true;
      }
      default -> throw new Exception("unknown request " + request[0]);
    };
  }

  /** Parses the expression and the zone as `@Scheduled` does. */
  private static List<Long> dueTimes(String expression, String zone, long after, int count) {
    var cron = CronExpression.parse(expression);
    var time = Instant.ofEpochSecond(after).atZone(StringUtils.parseTimeZoneString(zone).toZoneId());
    var times = new ArrayList<Long>();
    while (times.size() < count && (time = cron.next(time)) != null) times.add(time.toEpochSecond());
    return times;
  }

  /** Binds a key from the contexts `orders` and `application` below `root`. */
  private static Object bind(String root, String key, String type) throws Exception {
    var environment = new StandardEnvironment();
    for (var context : List.of("/orders", "/application")) {
      environment.getPropertySources().addLast(new ZookeeperPropertySource(root + context, curator));
    }
    return bind(environment, key, type);
  }

  /** Binds the key `v` from a file, which is loaded as at the start of an application with these profiles. */
  private static Object bindFile(String path, String profiles, String type) {
    var environment = new StandardEnvironment();
    var options = Map.<String, Object>of("spring.config.location", "file:" + path, "spring.profiles.active", profiles);
    environment.getPropertySources().addFirst(new MapPropertySource("options", options));
    ConfigDataEnvironmentPostProcessor.applyTo(environment);
    return bind(environment, "v", type);
  }

  private static Object bind(StandardEnvironment environment, String key, String type) {
    ConfigurationPropertySources.attach(environment);
    Object value = Binder.get(environment).bind(key, TYPES.get(type)).orElse(null);
    if (value instanceof Duration duration) return Map.of("secs", duration.getSeconds(), "nanos", duration.getNano());
    return value instanceof DataSize size ? size.toBytes() : value;
  }
}
