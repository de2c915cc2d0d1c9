pytest_plugins = ["cribwork.pytest_plugin"]
