/**
 * Locks, elections, watched configuration and service discovery for Carousel. Start with
 * {@link carousel.coordination.Coordinator}.
 */
package carousel.coordination;
