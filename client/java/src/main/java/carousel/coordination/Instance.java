package carousel.coordination;

/**
 * A live instance of a service.
 *
 * @param id the id under which it has registered
 * @param value what it has published, such as its address
 */
public record Instance(String id, String value) {
}
