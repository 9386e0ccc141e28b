package command

import (
	"context"
	"flag"
	"os"
	"time"

	"github.com/posener/complete"

	"lictor/agent/encryption/proof"
	"lictor/agent/encryption/report"
	"lictor/rpc/wire"
	"lictor/textfile"
)

var encryptionReportCommand = &command{
	name:     "encryption report",
	synopsis: "Write a document for auditors on how the cluster encrypts",
	example:  "encryption report > report.md\nencryption report -html > report.html\nencryption report -json -since=last.json > new.json",
	about: "Prints a dated inventory of the channels, cipher suites, keys and certificates of all datacenters, as Markdown. " +
		"It runs the tests of encryption verify in each datacenter, and says what is in plaintext and what could not be tested. It has no secrets.\n" +
		"With access control, it needs operator:read, and operator:write for the tests.\n" +
		"The exit status is 0 if the document was written, whatever it says.",
	reaches: anAgent,
	values:  complete.Flags{"-since": complete.PredictFiles("*.json")},
	define: func(fs *flag.FlagSet) action {
		o := &encryptionReportOptions{}
		fs.BoolVar(&o.json, "json", false, "Print JSON, for programs and for -since.")
		fs.BoolVar(&o.html, "html", false, "Print one HTML file, for a browser or for printing.")
		fs.StringVar(&o.since, "since", "", "Begin with what has changed since the report in this `file`, which -json has written.")
		return o.run
	},
}

type encryptionReportOptions struct {
	json, html bool
	since      string
	old        *report.Report // read from since
}

func (o *encryptionReportOptions) run(in *invocation) int {
	if o.json && o.html {
		return in.fail("Give either -json or -html, not both")
	}
	if o.since != "" {
		b, err := os.ReadFile(o.since)
		if err == nil {
			o.old, err = report.Parse(textfile.Decode(b))
		}
		if err != nil {
			return o.failSince(in, err)
		}
	}
	return o.write(in.ctx, in, in.agent())
}

func (o *encryptionReportOptions) failSince(in *invocation, err error) int {
	return in.fail("Error comparing with %s: %s. -since takes a file that \"%s encryption report -json\" has written for this cluster", o.since, err, program)
}

func (o *encryptionReportOptions) write(ctx context.Context, in *invocation, c agentClient) int {
	status, err := c.Encryption(ctx, wire.EncryptionRequest{}, false)
	if err != nil {
		return in.fail("Error asking for the cluster's encryption: %s", err)
	}
	source := report.Source{Status: status, Verify: func(dc string) (*proof.Report, error) {
		return c.VerifyEncryption(ctx, dc, false)
	}}
	if self, err := c.Encryption(ctx, wire.EncryptionRequest{}, true); err == nil && len(self.Rows) == 1 { // it needs another right
		source.From = self.Rows[0].Node + "." + self.Rows[0].Datacenter
	}
	r := report.Make(source, time.Now())
	if ctx.Err() != nil {
		return in.fail("Interrupted: no report was written")
	}
	if o.old != nil {
		if err := r.Compare(o.old); err != nil {
			return o.failSince(in, err)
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
		_, err = in.env.stdout.Write(text)
	}
	if err != nil {
		return in.fail("Error writing the report: %s", err)
	}
	for _, d := range r.Datacenters {
		if d.TestedFrom == "" {
			in.ui.Warn("The members of " + clean(d.Name) + " were not tested. The report says why.")
		}
	}
	return 0
}
