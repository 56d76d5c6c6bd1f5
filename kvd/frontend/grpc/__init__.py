"""gRPC on the streams of HTTP/2: messages, deadlines and statuses of calls."""
