package main

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// logTimeLayout is RFC 3339 with a fixed width, as docker logs prints it.
const logTimeLayout = "2006-01-02T15:04:05.000000000Z07:00"

func newLogsCommand(a *app) *cobra.Command {
	var o logs.Request
	var since string
	var timestamps bool
	c := &cobra.Command{
		Use: "logs INSTANCE[/N]", Short: "print an instance's output",
		Long: `Prints the output of an instance's entrypoint: of all replicas, or with /N of one. If there
are several replicas, each line starts with the replica's name; -t and --since merge their
lines by time.

The log goes on across restarts, releases and rollbacks. A node keeps a replica's last 4 to
8 MiB, and up to 16 MiB of earlier releases, until the instance is deleted. After a move, the
former node keeps its part for seven days.`,
		Example: "  form logs -f web\n  form logs -t --since 1h web/0\n  form logs --since '2026-03-01 14:30' web",
		Args:    argsBetween(1, 1, "one INSTANCE or replica (name/0)"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if o.Tail < 0 {
				return usererr.Errorf(api.ExitUsage, "--tail: %d is negative", o.Tail)
			}
			if o.Since, err = parseSince(since, time.Now()); err != nil {
				return err
			}
			o.ByTime = timestamps || since != ""
			return a.withInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance, h client.Ref) error {
				warned := false
				printLine := func(l api.LogLine, several bool) error {
					if o.ByTime && l.Time.IsZero() && !warned {
						a.p.Warn("some lines were stored without a time; --since cannot choose among them")
						warned = true
					}
					return a.p.Event(l, formatLogLine(i.Name, l, several, timestamps))
				}
				err := a.withFollower(func(swarm *client.Redialer) error {
					o.Swarm = swarm
					return logs.Read(cmd.Context(), c, i, h, o, printLine)
				})
				if o.Follow && err == nil {
					err = cmd.Context().Err()
				}
				if o.Follow {
					return ignoreInterrupt(cmd.Context(), err)
				}
				return err
			})
		},
	}
	c.Flags().BoolVarP(&o.Follow, "follow", "f", false, "keep printing new lines")
	c.Flags().IntVarP(&o.Tail, "tail", "n", 0, "print only this many lines from the end (0: all)")
	c.Flags().BoolVarP(&timestamps, "timestamps", "t", false, "print the time of each line, in UTC")
	c.Flags().StringVar(&since, "since", "", "print only lines since a duration ago (90s, 1h, 2d) or a time (local, unless it has a zone)")
	c.Flags().StringVar(&o.Pack, "pack", "", "print only the latest start of the release with this CID; form pack history lists them")
	c.MarkFlagsMutuallyExclusive("pack", "follow")
	return c
}

func formatLogLine(instance string, l api.LogLine, several, timestamps bool) string {
	text := l.Text
	switch {
	case timestamps && l.Time.IsZero():
		text = "- " + text
	case timestamps:
		text = l.Time.UTC().Format(logTimeLayout) + " " + text
	}
	if several {
		return fmt.Sprintf("%s/%d | %s", instance, l.Slot, text)
	}
	return text
}

// parseSince reads what docker logs --since reads, and also days and a time of day. It returns the
// zero time for "" and "0".
func parseSince(text string, now time.Time) (time.Time, error) {
	if text == "" || text == "0" {
		return time.Time{}, nil
	}
	if t, ok := parseTimeOrAge(text, now); ok && t.Year() >= 1 && t.UTC().Year() <= 9999 {
		return t, nil
	}
	return time.Time{}, usererr.Errorf(api.ExitUsage, "--since: %q is neither a duration nor a time", text).
		Hint("use a duration such as 90s, 1h or 2d, or a time such as 14:30, %s or %s", now.Format(time.DateOnly), now.UTC().Format(time.RFC3339))
}

func parseTimeOrAge(text string, now time.Time) (time.Time, bool) {
	if age, err := time.ParseDuration(text); err == nil {
		return now.Add(-age), age >= 0
	}
	if count, rest, found := strings.Cut(text, "d"); found {
		days, err1 := strconv.ParseUint(count, 10, 16)
		age, err2 := time.ParseDuration("0s" + rest)
		return now.Add(-time.Duration(days) * 24 * time.Hour).Add(-age), err1 == nil && err2 == nil
	}
	// Seconds since 1970. A small number is more likely a duration that lacks its unit.
	if seconds, err := time.ParseDuration(text + "s"); err == nil && strings.Trim(text, "0123456789.") == "" {
		return time.Unix(0, int64(seconds)), seconds >= 1e8*time.Second
	}
	for _, layout := range []string{"15:04", time.TimeOnly} {
		if t, err := time.Parse(layout, text); err == nil {
			t = time.Date(now.Year(), now.Month(), now.Day(), t.Hour(), t.Minute(), t.Second(), t.Nanosecond(), now.Location())
			if t.After(now) {
				t = t.AddDate(0, 0, -1)
			}
			return t, true
		}
	}
	for _, clock := range []string{"", "T15", "T15:04", "T15:04:05"} {
		for _, zone := range []string{"", "Z07:00", "Z0700"} {
			if t, err := time.ParseInLocation(time.DateOnly+clock+zone, strings.Replace(text, " ", "T", 1), now.Location()); err == nil {
				return t, true
			}
		}
	}
	return time.Time{}, false
}
