"""What the processes that connect to a namenode share: enrolment, the session, and block I/O."""
