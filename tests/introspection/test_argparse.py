"""Check what Relet assumes about the internals of argparse."""

from argparse import ArgumentParser

from relet.introspection.argparse import actions_of, actions_of_group, hidden_group, label_last_subcommand


def test_arguments_of_a_group_are_listed_and_can_be_hidden():
    parser = ArgumentParser(add_help=False)
    common = parser.add_argument("--common")
    group = parser.add_argument_group("rare flags")
    rare = group.add_argument("--rare")

    assert actions_of(parser) == [common, rare]
    assert actions_of_group(group) == [rare]
    with hidden_group(parser, group):
        assert "rare flags" not in parser.format_help()
    assert "rare flags" in parser.format_help()


def test_subcommand_is_listed_without_its_alias():
    parser = ArgumentParser()
    subparsers = parser.add_subparsers()
    subparsers.add_parser("ls", aliases=["list"], help="show all")
    assert "(list)" in parser.format_help()

    label_last_subcommand(subparsers, "ls")

    assert "(list)" not in parser.format_help()
