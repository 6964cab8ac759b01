"""One module for each kind of construct; it chooses among times, numbers and others."""
