"""Programs that run as scripts, so that they import the measured build of kvd."""
