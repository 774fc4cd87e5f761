from dfslib.runtime.backoff import Backoff


def test_delays_double_up_to_the_limit_and_start_again_after_reset():
    backoff = Backoff(1, 5)
    assert [backoff.next_s() for _ in range(5)] == [1, 2, 4, 5, 5]
    backoff.reset()
    assert backoff.next_s() == 1


def test_jitter_shortens_a_delay_by_at_most_half_and_does_not_accumulate():
    backoff = Backoff(2, 8, iter([0.0, 1.0, 0.5, 0.0]).__next__)
    assert [backoff.next_s() for _ in range(4)] == [1, 4, 6, 4]
