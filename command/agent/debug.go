package agent

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/command/cli"
	"lictor/version"
)

const (
	minDebugDuration = 10 * time.Second
	minDebugInterval = 5 * time.Second
)

// debugTargets are the values of -capture.
var debugTargets = []string{"metrics", "logs", "pprof", "host", "agent", "members"}

var debugCommand = &cli.Command{
	Name:    "debug",
	Summary: "Collect logs, metrics and profiles for troubleshooting",
	About: "Records the agent's configuration, log, metrics and profiles for a while, and writes them to an archive. An " +
		"interrupt ends the recording early; the archive then contains what was recorded so far.\n" +
		"The archive contains no tokens or keys. It does contain names, addresses and the rest of the configuration: check " +
		"it before you share it.",
	Details: "The archive contains agent.json, host.json, members.json, listpeers.json, consul.log and metrics.json. If the " +
		"agent has enable_debug set, the archive also contains profile.prof, trace.out and, for each interval, " +
		"heap.prof and goroutine.prof.",
	Example:    "debug -duration=1m -interval=15s\ndebug -capture=logs -capture=agent -output=/tmp/web-1",
	Reaches:    cli.TheAPI,
	FlagValues: complete.Flags{"-capture": complete.PredictSet(debugTargets...), "-output": complete.PredictDirs("*")},
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &debugOptions{}
		cli.DurationVar(fs, &o.duration, "duration", 5*time.Minute, "Record for this `duration`, at least 10s.")
		cli.DurationVar(fs, &o.interval, "interval", 30*time.Second,
			"Take memory and goroutine profiles at this `interval`, at least 5s.")
		fs.Var(&o.capture, "capture",
			"A `target` to record: "+strings.Join(debugTargets, ", ")+". May be given several times. The default is everything.")
		fs.StringVar(&o.output, "output", "",
			"`path` of the archive, without the .tar.gz extension. The default is consul-debug-<time> in the current folder.")
		fs.BoolVar(&o.archive, "archive", true, "Write an archive. With -archive=false the files stay in a folder.")
		fs.String("since", "", "any `time`; accepted, without effect")
		return o.run
	},
}

type debugOptions struct {
	duration, interval time.Duration
	capture            cli.ListFlag
	output             string
	archive            bool
}

func (o *debugOptions) run(in *cli.Invocation) int {
	if err := o.check(); err != nil {
		return in.Fail("Capture validation failed: %s", err)
	}
	c := in.API()
	self, err := c.Agent().Self()
	if err != nil {
		return in.Fail("Error querying target agent: %s", err)
	}
	if o.output == "" {
		o.output = "consul-debug-" + time.Now().UTC().Format("2006-01-02T15-04-05Z")
	}
	if _, err := os.Lstat(o.output + ".tar.gz"); err == nil && o.archive {
		return in.Fail("Capture validation failed: %s.tar.gz already exists", o.output)
	}
	if err := os.Mkdir(o.output, 0o700); err != nil {
		return in.Fail("Capture validation failed: could not create output directory: %s", err)
	}
	agentVersion, _ := self["Config"]["Lictor"].(string)
	// An agent of Consul has no field Lictor.
	if agentVersion == "" {
		agentVersion, _ = self["Config"]["Version"].(string)
	}
	in.UI.Output("==> Starting debugger and capturing static information...")
	for _, row := range []struct{ label, value string }{
		{"Agent Version", cli.Escape(agentVersion)}, {"Interval", o.interval.String()}, {"Duration", o.duration.String()},
		{"Output", o.resultPath()}, {"Capture", strings.Join(o.capture, ", ")},
	} {
		in.UI.Output(fmt.Sprintf("%18s: '%s'", row.label, row.value))
	}
	d := &debugCapture{
		c: c, dir: o.output, targets: o.capture, commandCtx: in.Ctx,
		warn: func(what string, err error) {
			in.UI.Warn(fmt.Sprintf("[WARN] Unable to capture %s: %s", what, c.Explain(err)))
		},
	}
	err = d.write("index.json", map[string]any{
		"Version": version.String(), "AgentVersion": agentVersion,
		"Interval": o.interval.String(), "Duration": o.duration.String(), "Targets": []string(o.capture),
	})
	if err != nil {
		return in.Fail("Error encountered during capture: %s", err)
	}
	d.recordOnce(self)
	if d.hasTarget("metrics") || d.hasTarget("logs") || d.hasTarget("pprof") {
		in.UI.Output("==> Capturing dynamic information for " + o.duration.String() + ". Press Ctrl-C to stop early.")
		d.recordFor(in.Ctx, o.duration, o.interval)
	}
	if !o.archive {
		return in.Print("Saved debug directory: " + o.output)
	}
	if err := archiveFolder(o.output, o.resultPath()); err != nil {
		return in.Fail("Archive creation failed: %s\nThe files are in the folder %s", err, o.output)
	}
	if err := os.RemoveAll(o.output); err != nil {
		return in.Fail("Error removing %s: %s", o.output, err)
	}
	return in.Print("Saved debug archive: " + o.resultPath())
}

// check validates the options and fills in the default targets.
func (o *debugOptions) check() error {
	switch {
	case o.duration < minDebugDuration:
		return fmt.Errorf("-duration must be at least %s", minDebugDuration)
	case o.interval < minDebugInterval:
		return fmt.Errorf("-interval must be at least %s", minDebugInterval)
	case o.duration < o.interval:
		return fmt.Errorf("-duration (%s) must not be shorter than -interval (%s)", o.duration, o.interval)
	}
	for i, t := range o.capture {
		if t == "cluster" { // the older name of the target members
			o.capture[i] = "members"
		} else if !slices.Contains(debugTargets, t) {
			return fmt.Errorf("unknown capture target: %q", t)
		}
	}
	if len(o.capture) == 0 {
		o.capture = slices.Clone(debugTargets)
	}
	return cli.CheckFolderName(o.output)
}

// resultPath returns the path of the archive or, with -archive=false, of the folder.
func (o *debugOptions) resultPath() string {
	if o.archive {
		return o.output + ".tar.gz"
	}
	return o.output
}

// debugCapture records the state of an agent into files in dir. It calls warn for
// everything that cannot be recorded.
type debugCapture struct {
	c          *cli.HTTPClient
	dir        string
	targets    []string
	warn       func(what string, err error)
	commandCtx context.Context // ends when the command is interrupted
}

func (d *debugCapture) hasTarget(target string) bool { return slices.Contains(d.targets, target) }

// write writes v to a file as JSON, without secrets.
func (d *debugCapture) write(name string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	var tree any
	if err := json.Unmarshal(text, &tree); err != nil {
		return err
	}
	if text, err = json.MarshalIndent(d.scrub("", tree), "", "\t"); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(d.dir, name), append(text, '\n'), 0o600)
}

// recordOnce records the targets that need only a single request. self is the agent's answer to /v1/agent/self.
func (d *debugCapture) recordOnce(self map[string]map[string]any) {
	save := func(target, name string, get func() (any, error)) {
		if !d.hasTarget(target) {
			return
		}
		v, err := get()
		if err == nil {
			err = d.write(name, v)
		}
		if err != nil {
			d.warn(name, err)
		}
	}
	save("agent", "agent.json", func() (any, error) { return self, nil })
	save("host", "host.json", func() (any, error) { return d.c.Agent().Host() })
	save("members", "members.json", func() (any, error) { return d.c.Agent().MembersOpts(api.MembersOpts{Segment: api.AllSegments}) })
	save("members", "listpeers.json", func() (any, error) {
		return d.c.Operator().RaftGetConfiguration(&api.QueryOptions{AllowStale: true})
	})
}

// recordFor records logs, metrics and profiles for the duration, or until ctx ends. It returns
// when all files are complete.
func (d *debugCapture) recordFor(ctx context.Context, duration, interval time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, duration)
	defer cancel()
	var recorders sync.WaitGroup
	capture := func(name string, f func(context.Context, io.Writer) error) {
		recorders.Go(func() {
			if err := d.recordFile(ctx, name, f); err != nil {
				d.warn(name, err)
			}
		})
	}
	if d.hasTarget("logs") {
		capture("consul.log", d.logs)
	}
	if d.hasTarget("metrics") {
		capture("metrics.json", copyFrom(d.c.Agent().MetricsStream))
	}
	if d.hasTarget("pprof") {
		// These two profiles take the whole time, and must be complete before ctx ends.
		seconds := int(duration/time.Second) - 1
		capture("profile.prof", d.profile("profile", seconds))
		capture("trace.out", d.profile("trace", seconds))
		recorders.Go(func() { d.recordProfiles(ctx, interval) })
	}
	recorders.Wait()
}

// recordFile calls f to write a file. It ignores errors of f after ctx has ended, and removes
// the file if it is empty.
func (d *debugCapture) recordFile(ctx context.Context, name string, f func(context.Context, io.Writer) error) error {
	path := filepath.Join(d.dir, name)
	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	err = f(ctx, file)
	// An interrupt can end the request a moment before it ends ctx, so both contexts are checked.
	if ctx.Err() != nil || d.commandCtx.Err() != nil {
		err = nil
	}
	info, statErr := file.Stat()
	err = errors.Join(err, statErr, file.Close())
	if statErr == nil && info.Size() == 0 {
		err = errors.Join(err, os.Remove(path))
	}
	return err
}

func (d *debugCapture) logs(ctx context.Context, w io.Writer) error {
	var writeErr error
	err := d.c.Monitor(ctx, "DEBUG", func(line string) {
		if _, err := fmt.Fprintln(w, d.hide(line)); err != nil {
			writeErr = err
		}
	})
	return errors.Join(err, writeErr)
}

// copyFrom returns a function that copies the reader from open to a writer. It is an argument for debugCapture.recordFile.
func copyFrom(open func(context.Context) (io.ReadCloser, error)) func(context.Context, io.Writer) error {
	return func(ctx context.Context, w io.Writer) error {
		body, err := open(ctx)
		if err != nil {
			return err
		}
		defer body.Close()
		_, err = io.Copy(w, body)
		return err
	}
}

func (d *debugCapture) profile(name string, seconds int) func(context.Context, io.Writer) error {
	return copyFrom(func(ctx context.Context) (io.ReadCloser, error) { return d.c.Debug().PProf(ctx, name, seconds) })
}

// wholeProfile is like copyFrom, for a profile that get returns as a whole.
func (d *debugCapture) wholeProfile(get func() ([]byte, error)) func(context.Context, io.Writer) error {
	return func(_ context.Context, w io.Writer) error {
		b, err := get()
		if err == nil {
			_, err = w.Write(b)
		}
		return err
	}
}

// recordProfiles records the profiles of memory and goroutines, now and after every interval,
// each time in a new folder. It ends at the first failure, or when ctx ends.
func (d *debugCapture) recordProfiles(ctx context.Context, interval time.Duration) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	heap, goroutine := d.wholeProfile(d.c.Debug().Heap), d.wholeProfile(d.c.Debug().Goroutine)
	for elapsed := time.Duration(0); ; elapsed += interval {
		folder := elapsed.String()
		err := os.Mkdir(filepath.Join(d.dir, folder), 0o700)
		if err == nil {
			err = d.recordFile(ctx, filepath.Join(folder, "heap.prof"), heap)
		}
		if err == nil {
			err = d.recordFile(ctx, filepath.Join(folder, "goroutine.prof"), goroutine)
		}
		if err != nil {
			d.warn("pprof (the agent needs enable_debug)", err)
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}
