package caller;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.loadbalancer.LoadBalanced;
import org.springframework.context.annotation.Bean;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestClient;

/** A Spring Cloud Consul application that calls any service by name. */
@SpringBootApplication
public class Caller {
  public static void main(String[] arguments) {
    SpringApplication.run(Caller.class, arguments);
  }

  @Bean
  @LoadBalanced
  RestClient.Builder http() {
    return RestClient.builder();
  }
}

@RestController
class Routes {
  private final RestClient http;

  Routes(RestClient.Builder http) {
    this.http = http.build();
  }

  @GetMapping("/")
  public String greet() {
    return "hello from Spring Cloud Consul";
  }

  @GetMapping("/call/{service}")
  public String call(@PathVariable String service) {
    return http.get().uri("http://" + service + "/").retrieve().body(String.class);
  }
}
