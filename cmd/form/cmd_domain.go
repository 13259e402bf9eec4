package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/app/sites"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitecert"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/domain/typed"
)

func newDomainCommand(a *app) *cobra.Command {
	c := newGroupCommand("domain", "serve instances under your own DNS names",
		newDomainAddCommand(a), newDomainLsCommand(a), newDomainRmCommand(a), newDomainCheckCommand(a))
	c.Long = `An ingress node serves an instance under your own name, by HTTPS. Point the name at the
ingress with one DNS record. Unless you are an operator of that node, a TXT record must also
prove that the name is yours. A change of domains restarts no VM.`
	return c
}

// parseDomainAddress reads HOST[/PATH].
func parseDomainAddress(text string) (domain.Rule, error) {
	r, err := typed.ParseAddress(text)
	if err != nil {
		return r, usererr.Errorf(api.ExitUsage, "%w", err)
	}
	return r, nil
}

func newDomainAddCommand(a *app) *cobra.Command {
	var options domain.Rule
	var add sites.Addition
	var certFile, keyFile string
	var ingresses []string
	c := &cobra.Command{
		Use: "add INSTANCE HOST[/PATH]", Short: "lead a DNS name, or a path of it, to an instance",
		Long: `Adds a domain to an instance, or replaces its options, and prints the DNS records that it lacks.
The port need not be public. The ingress reads the traffic, unless the instance is confidential.

Several instances can share a host by paths. The longest path wins, in whole segments, and the
app gets the path unchanged. Plain HTTP is redirected to HTTPS once the name has a certificate.

The ingress gets and renews that by itself, unless you bring one with --cert. A wildcard needs
one. Your own ingress nodes get its key. To renew it, repeat the command; the options stay.`,
		Example: `  form domain add web example.org
  form domain add web www.example.org --redirect example.org
  form domain add api example.org/api --port 9000
  form domain add web '*.example.org' --cert fullchain.pem --key privkey.pem`,
		Args: argsBetween(2, 2, "an INSTANCE and a HOST"),
		RunE: func(cmd *cobra.Command, args []string) error {
			r, err := parseDomainAddress(args[1])
			if err != nil {
				return err
			}
			if r.Port, r.HSTS, r.AllowHTTP = options.Port, options.HSTS, options.AllowHTTP; r.Port == 0 && cmd.Flags().Changed("port") {
				return usererr.Errorf(api.ExitUsage, "port 0 is not between 1 and 65535")
			}
			if cmd.Flags().Changed("redirect") {
				if r.Redirect, err = typed.ParseHost(options.Redirect); err != nil {
					return usererr.Errorf(api.ExitUsage, "--redirect: %w", err)
				}
			}
			if err := r.Check(); err != nil {
				return usererr.Errorf(api.ExitUsage, "%w", err)
			}
			add.Rule, add.IsNamed = r, cmd.Flags().Changed // the flags have the names of the options
			if slices.ContainsFunc([]string{"cert", "key", "ingress"}, add.IsNamed) {
				if add.Certificate, err = readCertificate(r.Host, certFile, keyFile); err != nil {
					return err
				}
			}
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				return a.addDomain(cmd.Context(), c, i, add, ingresses)
			})
		},
	}
	f := c.Flags()
	f.IntVar(&options.Port, "port", 0, "port of the app (default: its first public TCP port, else its only or usual web port)")
	f.StringVar(&options.Redirect, "redirect", "", "send visitors to this host, with the same path")
	f.BoolVar(&options.HSTS, "hsts", false, "tell browsers to use only HTTPS for this host, for a year")
	f.BoolVar(&options.AllowHTTP, "allow-http", false, "answer plain HTTP too, instead of redirecting it to HTTPS")
	f.StringVar(&certFile, "cert", "", "file with your own certificate and its issuers")
	f.StringVar(&keyFile, "key", "", "file with its key (default: that of --cert)")
	f.StringSliceVar(&ingresses, "ingress", nil, "somebody else's node that also gets the key (repeatable)")
	f.BoolVar(&add.Move, "move", false, "take the domain from another of your instances, with the options that you do not name")
	return c
}

func readCertificate(host, certFile, keyFile string) (*tls.Certificate, error) {
	const usage = "name the certificate with --cert, as in fullchain.pem, and its key with --key"
	if certFile == "" {
		return nil, usererr.Errorf(api.ExitUsage, "the certificate is missing").Hint(usage)
	}
	names := slices.Compact([]string{certFile, cmp.Or(keyFile, certFile)})
	var files [][]byte
	for _, name := range names {
		file, err := packer.ReadFileStart(name, sitecert.MaxFile+1)
		if err != nil {
			return nil, usererr.Errorf(api.ExitNotFound, "%w", err).Hint(usage)
		}
		files = append(files, file)
	}
	cert, err := sitecert.Parse(host, time.Now(), files...)
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%s: %w", strings.Join(names, " and "), err).Hint("nothing was changed; " + usage)
	}
	return cert, nil
}

func (a *app) addDomain(ctx context.Context, c *client.Client, i api.Instance, r sites.Addition, ingresses []string) error {
	for _, name := range ingresses {
		n, err := c.FindNode(ctx, name)
		if err != nil {
			return err
		}
		r.Ingresses = append(r.Ingresses, n.Key)
	}
	findings, err := sites.Add(ctx, c, i, r)
	if err != nil {
		return err
	}
	best, _ := sites.Best(findings)
	if best.State != api.SiteServed { // the URL may show the site of another owner
		best.URL = ""
	}
	return a.p.PrintLine(findings, cmp.Or(best.URL, r.Address()))
}

func newDomainLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls [INSTANCE]", Short: "list your domains",
		Args: argsBetween(0, 1, "at most one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withOptionalInstance(cmd.Context(), args, func(c *client.Client, id string) error {
				all, err := sites.List(cmd.Context(), c)
				if err != nil {
					return err
				}
				if all = slices.DeleteFunc(all, func(d sites.Domain) bool { return id != "" && d.Instance != id }); len(all) == 0 {
					a.p.Note("no domains; see {form domain add --help}")
				}
				return a.p.PrintResult(all, func(w io.Writer) { printDomains(w, all) })
			})
		},
	}
}

// withOptionalInstance passes the ID of the instance that args name, or "" without args.
func (a *app) withOptionalInstance(ctx context.Context, args []string, f func(c *client.Client, id string) error) error {
	if len(args) == 0 {
		return a.withSwarm(ctx, func(c *client.Client) error { return f(c, "") })
	}
	return a.withWholeInstance(ctx, args[0], func(c *client.Client, i api.Instance) error {
		if err := c.RequireOwner(i); err != nil {
			return err
		}
		if i.Service != "" {
			a.p.Note("%s shares a VM, so this covers the domains of all services in %s; the port of a domain selects its service", i.Name, i.RunsIn)
		}
		return f(c, i.ID)
	})
}

func printDomains(w io.Writer, all []sites.Domain) {
	if len(all) == 0 {
		return
	}
	cli.TableOf(w, all, []string{"DOMAIN", "INSTANCE", "LEADS TO", "OPTIONS", "SET BY"}, func(d sites.Domain) []string {
		to, from := "port "+strconv.Itoa(d.AppPort), "command"
		if d.Redirect != "" {
			to = "redirect to " + d.Redirect
		} else if d.AppPort == 0 {
			to = "no port"
		}
		if d.FromFile {
			from = "file"
		}
		options := strings.TrimSpace(domain.Rule{HSTS: d.HSTS, AllowHTTP: d.AllowHTTP}.String())
		return []string{d.Address(), d.Name, to, options, from}
	})
}

func newDomainRmCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "rm [INSTANCE] HOST[/PATH]", Short: "remove a domain",
		Long: `Removes a domain. A port that only this domain led to is closed again. Other paths of the host stay.
A certificate of your own goes with the last one.`,
		Args: argsBetween(1, 2, "a HOST, optionally after its INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			r, err := parseDomainAddress(args[len(args)-1])
			if err != nil {
				return err
			}
			return a.withOptionalInstance(cmd.Context(), args[:len(args)-1], func(c *client.Client, id string) error {
				if err := sites.PlanRemove(cmd.Context(), c, r.Address(), id); err != nil {
					return err
				}
				removed, err := sites.Remove(cmd.Context(), c, r.Address(), id)
				if err != nil {
					return err
				}
				return answerEach(a, removed, func(d sites.Domain) string { return "removed " + d.Address() + " from " + d.Name })
			})
		},
	}
}

func newDomainCheckCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "check [HOST[/PATH]|INSTANCE]", Short: "show whether domains work, and what they lack",
		Long: `Asks each ingress about the domains: their proof, their address records and their certificate. The
ingress looks at DNS again, and orders a missing certificate at once. The command fails unless each
domain works at one ingress at least, and a ready replica answers on its port. It also connects to
the public addresses of each name, to find a closed firewall or a proxy that misses its origin.`,
		Args: argsBetween(0, 2, "at most one HOST or INSTANCE, or an INSTANCE and a HOST"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			var only domain.Rule
			if last := len(args) - 1; last == 1 || last == 0 && strings.Contains(args[0], ".") {
				if only, err = parseDomainAddress(args[last]); err != nil {
					return err
				}
				args = args[:last]
			}
			return a.withOptionalInstance(cmd.Context(), args, func(c *client.Client, id string) error {
				findings, failure := sites.Check(cmd.Context(), c, id, only)
				if findings == nil {
					return failure
				}
				return cmp.Or(a.p.PrintResult(findings, func(w io.Writer) { printFindings(w, findings) }), failure)
			})
		},
	}
}

func printFindings(w io.Writer, findings []sites.Finding) {
	if len(findings) == 0 {
		return
	}
	cli.TableOf(w, findings, []string{"DOMAIN", "INGRESS", "PROOF", "DNS", "CERTIFICATE", "RESULT"}, func(f sites.Finding) []string {
		proof, dns := "-", "-"
		switch {
		case f.State == api.SiteUnproven:
			proof = "missing"
		case f.State != api.SiteServed:
		case f.NeedsProof:
			proof = "ok"
		default:
			proof = "not needed"
		}
		if f.State == api.SiteServed && f.DNSProblem == "" {
			dns = "ok"
		} else if f.State == api.SiteServed {
			dns = "not here"
		}
		return []string{f.Host + f.Path, f.NodeName, proof, dns, f.Certificate, cmp.Or(f.Problem, "ok: "+f.URL)}
	})
}

// ensureDomains applies --domain to an instance whose pack stays.
func (a *app) ensureDomains(ctx context.Context, c *client.Client, i api.Instance, e owndomain.Edit) error {
	if len(e.Ensure) == 0 {
		return nil
	}
	if err := sites.Change(ctx, c, i, e, false); err != nil {
		return err
	}
	if !a.p.JSON {
		a.notePublicURLs(ctx, c, i.ID)
	}
	return nil
}
