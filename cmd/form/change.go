package main

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// changeVerb is a verb of the client that changes an instance.
type changeVerb func(context.Context, *client.Client, api.Instance) error

// changeInstances changes the named instances, and unless wait is empty then waits for them. It changes none unless
// all exist. starts says that the change also starts a stopped instance. For several names, --json is a list.
func (a *app) changeInstances(ctx context.Context, names []string, doing string, wait waitFlag, starts bool, verb changeVerb) (err error) {
	if err := wait.check(); err != nil {
		return err
	}
	var list []api.Instance
	for _, name := range names {
		if err := a.withWholeInstance(ctx, name, func(_ *client.Client, i api.Instance) error {
			if !slices.ContainsFunc(list, func(o api.Instance) bool { return o.ID == i.ID && o.Name == i.Name }) {
				list = append(list, i)
			}
			return nil
		}); err != nil {
			return err
		}
	}
	var done []change
	for _, i := range list {
		if err = verb(ctx, a.client, i); err != nil {
			break
		}
		done = append(done, change{i.ID, i.Name, doing, i.Simulated})
	}
	for n := range done {
		isReady, failure := await.FinishChange(ctx, a.client, list[n], await.Finish{Wait: wait != "", All: wait == waitAll, Starts: starts})
		err = errors.Join(err, failure)
		if isReady && !a.p.JSON {
			done[n].Done = pastTense.Replace(doing)
		}
	}
	switch {
	case len(done) == 0:
		return err
	case len(names) == 1:
		return errors.Join(a.answerChange(list[0], done[0].Done), err)
	}
	return errors.Join(answerLines(a, done), err)
}

// pastTense has the words for a change that has been rolled out.
var pastTense = strings.NewReplacer("starting", "started", "restarting", "restarted", "scaling", "scaled", "updating", "updated", "recreating", "recreated")

// waitAndAnswer waits for a signed change, and reports the change even if the wait fails. After a
// successful wait, people read the past tense of doing; the value in --json stays the same.
func (a *app) waitAndAnswer(ctx context.Context, c *client.Client, i api.Instance, doing string, wait waitFlag) error {
	err := await.Change(ctx, c, i, wait == waitAll)
	if err == nil && !a.p.JSON {
		doing = pastTense.Replace(doing)
	}
	return errors.Join(a.answerChange(i, doing), err)
}

// waitFlag is --wait: "", waitReady or waitAll.
type waitFlag string

// addDefaultFlags adds --wait, which is the default, and --no-wait. The last of the two flags counts.
func (w *waitFlag) addDefaultFlags(f *pflag.FlagSet) {
	f.StringVar((*string)(w), "wait", waitReady, "wait until the instance is ready, at most --timeout; --wait=all waits for every replica")
	f.Lookup("wait").NoOptDefVal = waitReady
	f.BoolFunc("no-wait", "return before the instance is ready; exit code 0 then means only that the change is signed", func(value string) error {
		skips, err := strconv.ParseBool(value)
		if skips {
			*w = ""
		}
		return err
	})
}

// addWaitFlags is addDefaultFlags for a command with only one thing to wait for.
func addWaitFlags(f *pflag.FlagSet, wait *bool, until string) {
	f.BoolVar(wait, "wait", true, "wait until "+until+", at most --timeout")
	f.BoolFunc("no-wait", "return at once; exit code 0 then means only that the order is given", func(value string) error {
		skips, err := strconv.ParseBool(value)
		*wait = *wait && !skips
		return err
	})
}

func (w waitFlag) check() error {
	if w != "" && w != waitReady && w != waitAll {
		return usererr.Errorf(api.ExitUsage, "--wait: %q is neither %q nor %q", string(w), waitReady, waitAll)
	}
	return nil
}

// change is the output of a command that changes an instance. Scripts may read Done.
type change struct {
	ID   string `json:"id"`
	Name string `json:"name"`
	Done string `json:"done"`
	// Simulated is as in api.Instance.
	Simulated bool `json:"simulated,omitempty"`
}

func (c change) String() string { return c.Name + ": " + c.Done }

func (a *app) answerChange(i api.Instance, done string) error {
	v := change{i.ID, i.Name, done, i.Simulated}
	return a.p.PrintLine(v, v)
}
