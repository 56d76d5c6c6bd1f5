"""A log writer for tests that read a line as soon as it is logged."""

from kvd.base.process.log_writer import LogWriter


class ImmediateWriter(LogWriter):
    """Writes on the caller's thread."""

    def start(self):
        pass

    def call(self, job):
        job()
