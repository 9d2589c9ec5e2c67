import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.List;
import java.util.Map;
import org.apache.curator.framework.CuratorFramework;
import org.springframework.boot.Banner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.cloud.zookeeper.config.ZookeeperPropertySource;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.env.StandardEnvironment;
import org.springframework.core.env.SystemEnvironmentPropertySource;

/**
 * Starts a Spring Boot application in the working directory for each line of input, which has its environment variables
 * in JSON. It prints what the application has resolved, and stops it at the next line.
 */
public class Sources {
  private static final ObjectMapper JSON = new ObjectMapper();

  /** Only reads its settings, which is much faster. */
  static class Plain {}

  @EnableAutoConfiguration
  static class Web {}

  public static void main(String[] arguments) throws Exception {
    var input = new BufferedReader(new InputStreamReader(System.in));
    for (String line; (line = input.readLine()) != null; ) {
      var application = application(JSON.readValue(line, new TypeReference<Map<String, Object>>() {}));
      ConfigurableApplicationContext context = null;
      Object outcome;
      try {
        context = application.run();
        outcome = describe(context);
      } catch (RuntimeException error) {
        outcome = Map.of("error", error.toString());
      }
      System.out.println("outcome " + JSON.writeValueAsString(outcome));
      input.readLine();
      if (context != null) {
        var clients = context.getBeansOfType(CuratorFramework.class).values();
        context.close();
        clients.forEach(CuratorFramework::close);
      }
      System.out.println("stopped {}");
    }
    System.exit(0);
  }

  private static SpringApplication application(Map<String, Object> variables) {
    var isWeb = variables.containsKey("WEB");
    var application = new SpringApplication(isWeb ? Web.class : Plain.class);
    var environment = new StandardEnvironment();
    var name = StandardEnvironment.SYSTEM_ENVIRONMENT_PROPERTY_SOURCE_NAME;
    environment.getPropertySources().replace(name, new SystemEnvironmentPropertySource(name, variables));
    application.setEnvironment(environment);
    application.setWebApplicationType(isWeb ? WebApplicationType.SERVLET : WebApplicationType.NONE);
    application.setBannerMode(Banner.Mode.OFF);
    application.setRegisterShutdownHook(false);
    application.setDefaultProperties(Map.of(
        "spring.application.name", "orders",
        "server.address", "127.0.0.1",
        "server.port", "0",
        "server.shutdown", "immediate",
        "logging.level.root", "off",
        "spring.cloud.zookeeper.config.watcher.enabled", "false",
        "spring.cloud.zookeeper.config.import-check.enabled", "false"));
    return application;
  }

  private static Object describe(ConfigurableApplicationContext context) {
    var environment = context.getEnvironment();
    var active = environment.getActiveProfiles();
    var isEnabled = environment.getProperty("spring.cloud.zookeeper.enabled", Boolean.class, true)
        && environment.getProperty("spring.cloud.zookeeper.config.enabled", Boolean.class, true);
    return Map.of(
        "profiles", List.of(active.length > 0 ? active : environment.getDefaultProfiles()),
        "values", Binder.get(environment).bind("v", Bindable.mapOf(String.class, String.class)).orElse(Map.of()),
        "lacksImport", isEnabled && environment.getPropertySources().stream().noneMatch(ZookeeperPropertySource.class::isInstance));
  }
}
