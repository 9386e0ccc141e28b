// Command packaging makes the files of a release: archives, Linux packages, container
// images, bills of materials, checksums and signatures. "make dist" runs it.
//
// The same source gives the same bytes: all times in the files are the date of the commit. Only signatures have the real time.
package main

import (
	"crypto/sha256"
	"encoding/json"
	"flag"
	"fmt"
	"net/mail"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// repository is the folder of the main module. "go run -C packaging" starts this program
// in the folder below it.
const repository = ".."

// release is what all files of a release have in common.
type release struct {
	version    string
	date       time.Time
	out        string // the folder for the finished files
	ldflags    string
	maintainer string // a name and a mail address
	signingKey string // names a key of gpg; without one, nothing is signed
	documents  []entry
	manPage    []byte
	shells     map[string][]byte // the completion script of each shell
}

// platform is one operating system and processor, as Go names them.
type platform struct{ os, arch string }

// environment returns the environment in which go builds for p.
func (p platform) environment() []string {
	return append(os.Environ(), "CGO_ENABLED=0", "GOOS="+p.os, "GOARCH="+p.arch)
}

func main() {
	var r release
	flag.StringVar(&r.out, "out", "../dist", "Write the files to this `folder`.")
	program := flag.String("program", "../bin/lictor", "Take the version and the help texts from this `file`, which runs on this machine.")
	flag.StringVar(&r.ldflags, "ldflags", "", "Build with these `flags` for the linker.")
	flag.StringVar(&r.maintainer, "maintainer", "", "Write this `contact` into the packages: NAME <ADDRESS>.")
	flag.StringVar(&r.signingKey, "signing-key", "", "Sign the checksums and the packages with the key of gpg that has this `fingerprint`.")
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "Usage: packaging [options] OS/ARCH...")
		flag.PrintDefaults()
	}
	flag.Parse()
	if err := r.run(*program, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "packaging:", err)
		os.Exit(1)
	}
}

func (r *release) run(program string, platforms []string) error {
	if contact, err := mail.ParseAddress(r.maintainer); err != nil || contact.Name == "" {
		return fmt.Errorf("the maintainer %q is not a name with a mail address: make dist MAINTAINER='NAME <ADDRESS>'", r.maintainer)
	}
	if err := r.describe(program); err != nil {
		return err
	}
	if err := os.MkdirAll(r.out, 0o755); err != nil {
		return err
	}
	for _, name := range platforms {
		system, arch, ok := strings.Cut(name, "/")
		if !ok {
			return fmt.Errorf("%q is not a platform such as linux/amd64", name)
		}
		fmt.Println("package", name)
		if err := r.build(platform{system, arch}); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return r.writeChecksums()
}

// describe asks program for its version, its help texts and its completion scripts.
func (r *release) describe(program string) error {
	program, err := filepath.Abs(program)
	if err != nil {
		return err
	}
	// The completion scripts contain the program's path without links. See completion.
	if program, err = filepath.EvalSymlinks(program); err != nil {
		return err
	}
	b, err := output(program, "version", "-format=json")
	if err != nil {
		return err
	}
	var v struct {
		Version, Prerelease string
		BuildDate           time.Time
	}
	if err := json.Unmarshal(b, &v); err != nil {
		return fmt.Errorf("version of %s: %w", program, err)
	}
	r.version, r.date, r.shells = v.Version, v.BuildDate.UTC(), map[string][]byte{}
	if v.Prerelease != "" {
		r.version += "-" + v.Prerelease
	} else if err := checkChangelog(v.Version); err != nil {
		return err
	}
	for _, shell := range []string{"bash", "zsh", "fish"} {
		if r.shells[shell], err = completion(program, shell); err != nil {
			return err
		}
	}
	if r.documents, err = documents(); err != nil {
		return err
	}
	r.manPage, err = manPage(program, r.version, r.date)
	return err
}

// checkChangelog returns an error if CHANGELOG.md has no section about a version.
func checkChangelog(version string) error {
	b, err := os.ReadFile(filepath.Join(repository, "CHANGELOG.md"))
	if err == nil && !strings.Contains(string(b), "\n## "+version+" ") {
		err = fmt.Errorf("CHANGELOG.md has no part about version %s", version)
	}
	return err
}

// build builds the program for p and writes all files for p.
func (r *release) build(p platform) error {
	work, err := os.MkdirTemp("", "lictor-dist-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	binary := filepath.Join(work, "lictor")
	env := p.environment()

	compile := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-ldflags", r.ldflags, "-o", binary, ".")
	compile.Dir, compile.Env, compile.Stderr = repository, env, os.Stderr
	if err := compile.Run(); err != nil {
		return fmt.Errorf("go build: %w", err)
	}
	name := r.fileName("lictor", p)
	legal, err := r.legalFiles(name, binary, env)
	if err != nil {
		return err
	}
	if err := r.writeArchive(name, p, binary, legal); err != nil {
		return err
	}
	if err := r.writeConsulZip(p, binary); err != nil {
		return err
	}
	if p.os != "linux" {
		return nil
	}
	if err := r.writePackages("lictor", "nfpm.yaml", p, work, legal); err != nil {
		return err
	}
	if err := r.writePackages("lictor-consul", "lictor-consul/nfpm.yaml", p, work, legal); err != nil {
		return err
	}
	return r.writeImages(p, binary, legal)
}

// fileName returns the path of the files of a product for p, without their ending.
func (r *release) fileName(product string, p platform) string {
	return filepath.Join(r.out, fmt.Sprintf("%s_%s_%s_%s", product, r.version, p.os, p.arch))
}

// writeChecksums writes SHA256SUMS, which "sha256sum -c" reads, and its signature.
func (r *release) writeChecksums() error {
	files, err := filepath.Glob(filepath.Join(r.out, "lictor*"))
	if err != nil {
		return err
	}
	var sums strings.Builder
	for _, name := range files {
		b, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		fmt.Fprintf(&sums, "%x  %s\n", sha256.Sum256(b), filepath.Base(name))
	}
	if r.signingKey != "" {
		signature, err := r.sign(strings.NewReader(sums.String()))
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(r.out, "SHA256SUMS.sig"), signature, 0o644); err != nil {
			return err
		}
	}
	return os.WriteFile(filepath.Join(r.out, "SHA256SUMS"), []byte(sums.String()), 0o644)
}

// output runs a program and returns what it writes to standard output.
func output(name string, args ...string) ([]byte, error) {
	c := exec.Command(name, args...)
	c.Stderr = os.Stderr
	b, err := c.Output()
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", name, strings.Join(args, " "), err)
	}
	return b, nil
}
