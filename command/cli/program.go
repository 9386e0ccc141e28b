package cli

import (
	"os"
	"path/filepath"
	"strings"
)

// consul is the name under which a link to this program, or a copy of it, replaces Consul.
const consul = "consul"

// AsConsul reports whether this program was called as consul. Its outputs and file names are
// then the ones that scripts for Consul expect.
var AsConsul = calledAs(os.Args[0]) == consul

// Program and Product are the names that help texts, completions and messages use.
var Program, Product = names(AsConsul)

func names(asConsul bool) (program, product string) {
	if asConsul {
		return consul, "Consul"
	}
	return "lictor", "Lictor"
}

// calledAs returns the name of the program at path, without the ending .exe.
func calledAs(path string) string {
	name := strings.ToLower(filepath.Base(path))
	return strings.TrimSuffix(name, ".exe")
}
