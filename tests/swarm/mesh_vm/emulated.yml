# In emulation everything takes some thirty times as long: who computes is not one that hangs.
x-patient: &patient
  interval: 15s
  timeout: 600s
  retries: 5

services:
  name:
    environment:
      DFS_STALL_TIMEOUT: "300"
      DFS_BODY_TIMEOUT: "600"
      DFS_SUSPECT_AFTER: "300"
      DFS_DEAD_AFTER: "1500"
    healthcheck: *patient
  data:
    healthcheck: *patient
  s3:
    healthcheck: *patient
