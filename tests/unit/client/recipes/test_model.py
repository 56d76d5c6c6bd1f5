"""Locks, semaphores and queues obey their models under random faults."""

import pytest

from tests.support.sizes import sized
from tests.unit.client.recipes.models import LockModel, QueueModel, SemaphoreModel
from tests.unit.client.recipes.trial import Trial


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sized(40, small=2)))
@pytest.mark.parametrize("model", [LockModel, SemaphoreModel, QueueModel])
def test_recipe_obeys_its_model_under_random_faults(model, seed):
    Trial(seed).run(model)
