Feature: patronictl
  The commands that Patroni's own features leave out

  Scenario: list and inspect a cluster
    Given I start postgres-0
    And postgres-0 is a leader after 10 seconds
    When I run patronictl.py list batman
    Then I receive a response returncode 0
    And I receive a response output "Leader"
    When I run patronictl.py show-config batman
    Then I receive a response output "loop_wait"
    When I run patronictl.py history batman
    Then I receive a response returncode 0
