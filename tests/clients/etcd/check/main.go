// Command check tests a server of the etcd v3 API.
//
//	check differential -reference HOST:PORT -subject HOST:PORT,... [-operations N] [-seed N] [-value-bytes N]
//	check histories -endpoints HOST:PORT,... [-seed N]
//	check writes -endpoints HOST:PORT,... [-timeout DURATION]
//
// The first two need servers without data. All exit with status 1 if the check fails and 64 on wrong usage.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"time"
)

// patience is the time after which a step counts as hung.
const patience = 60 * time.Second

var errUsage = errors.New("wrong usage")

func main() {
	commands := map[string]func([]string) error{"differential": differential, "histories": histories, "writes": writes}
	if len(os.Args) < 2 || commands[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "usage: check differential|histories|writes [FLAG...]; -help lists the flags")
		os.Exit(64)
	}
	if err := commands[os.Args[1]](os.Args[2:]); errors.Is(err, errUsage) {
		os.Exit(64)
	} else if err != nil {
		fmt.Fprintln(os.Stderr, "check:", err)
		os.Exit(1)
	}
}

// parse reads the arguments, and prints the usage if one is wrong or a required flag is missing.
func parse(flags *flag.FlagSet, arguments []string, required ...string) error {
	if flags.Parse(arguments) != nil {
		return errUsage
	}
	for _, name := range required {
		if flags.Lookup(name).Value.String() == "" {
			fmt.Fprintf(os.Stderr, "-%s is required\n", name)
			flags.Usage()
			return errUsage
		}
	}
	if flags.NArg() > 0 {
		fmt.Fprintf(os.Stderr, "unexpected argument %q\n", flags.Arg(0))
		flags.Usage()
		return errUsage
	}
	return nil
}
