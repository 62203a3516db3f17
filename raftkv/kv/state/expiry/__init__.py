"""What makes keys expire: their deadlines and their leases."""
