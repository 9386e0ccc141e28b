package security

import (
	"context"
	"flag"
	"os"
	"time"

	"github.com/posener/complete"

	"lictor/agent/encryption/proof"
	"lictor/agent/encryption/report"
	"lictor/command/cli"
	"lictor/internal/text/textfile"
	"lictor/rpc/wire"
)

var encryptionReportCommand = &cli.Command{
	Name:    "encryption report",
	Summary: "Write an encryption report for auditors",
	Example: "encryption report > report.md\nencryption report -html > report.html\nencryption report -json -since=last.json > new.json",
	About: "Prints a dated inventory of the channels, cipher suites, keys and certificates of all datacenters, as Markdown. It runs " +
		"the encryption verify tests in each datacenter, and says what is in plaintext and what could not be tested. The report " +
		"contains no secrets.\n" +
		"With access control, it needs operator:read, and operator:write for the tests.\n" +
		"-since refuses a report from another cluster. Do not redirect the output to the -since file: the shell empties it first.\n" +
		"The exit status is 0 if the report was written, regardless of its findings.",
	Reaches:    cli.AnAgent,
	FlagValues: complete.Flags{"-since": complete.PredictFiles("*.json")},
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &encryptionReportOptions{}
		fs.BoolVar(&o.json, "json", false, "Print JSON, for programs and for -since.")
		fs.BoolVar(&o.html, "html", false, "Print one HTML file, for a browser or for printing.")
		fs.StringVar(&o.oldReportFile, "since", "", "Begin with what has changed since the report in this `file`, written earlier "+
			"with -json.")
		return o.run
	},
}

type encryptionReportOptions struct {
	json, html    bool
	oldReportFile string
	oldReport     *report.Report // read from oldReportFile, the value of -since
}

func (o *encryptionReportOptions) run(in *cli.Invocation) int {
	if o.json && o.html {
		return in.Fail("Use either -json or -html, not both")
	}
	if o.oldReportFile != "" {
		b, err := os.ReadFile(o.oldReportFile)
		if err == nil {
			o.oldReport, err = report.Parse(textfile.Decode(b))
		}
		if err != nil {
			return o.failComparison(in, err)
		}
	}
	return o.write(in.Ctx, in, in.Agent())
}

func (o *encryptionReportOptions) failComparison(in *cli.Invocation, err error) int {
	return in.Fail("Error comparing with %s: %s. -since takes a file written by \"%s encryption report -json\" for this cluster",
		o.oldReportFile, err, cli.Program)
}

func (o *encryptionReportOptions) write(ctx context.Context, in *cli.Invocation, c cli.AgentClient) int {
	status, err := c.Encryption(ctx, wire.EncryptionRequest{})
	if err != nil {
		return in.Fail("Error getting the encryption status: %s", err)
	}
	source := report.Source{Status: status, Verify: func(dc string) (*proof.Report, error) {
		return c.VerifyEncryption(ctx, dc, proof.AllPools)
	}}
	// Name the agent from which the report is made. The report is valid without that name.
	if self, err := c.OwnEncryption(ctx); err == nil && len(self.Rows) == 1 {
		source.From = self.Rows[0].Node + "." + self.Rows[0].Datacenter
	}
	r := report.Make(source, time.Now())
	if ctx.Err() != nil {
		return in.Fail("Interrupted: no report was written")
	}
	if o.oldReport != nil {
		if err := r.Compare(o.oldReport); err != nil {
			return o.failComparison(in, err)
		}
	}
	format := r.Markdown
	if o.json {
		format = r.JSON
	} else if o.html {
		format = r.HTML
	}
	text, err := format()
	if err == nil {
		_, err = in.Env.Stdout.Write(text)
	}
	if err != nil {
		return in.Fail("Error writing the report: %s", err)
	}
	for _, d := range r.Datacenters {
		if d.TestedFrom == "" {
			in.UI.Warn("The members of " + cli.Escape(d.Name) + " were not tested. The report says why.")
		}
	}
	return 0
}
