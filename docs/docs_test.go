//go:build lint

package docs_test

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"
)

// width is the greatest length of a line of text. Tables, code and headings may be wider.
const width = 140

var rewrite = flag.Bool("wrap", false, "wrap the paragraphs that are too wide, and write the files")

func TestWidth(t *testing.T) {
	for _, pattern := range []string{"../*.md", "*.md", "*/*.md"} {
		files, _ := filepath.Glob(pattern) // only a wrong pattern is an error
		if len(files) == 0 {
			t.Errorf("there is no %s", pattern)
		}
		for _, file := range files {
			b, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			switch wrapped := wrap(string(b)); {
			case wrapped == string(b):
			case !*rewrite:
				t.Errorf("%s has lines of more than %d characters. To wrap them: make docs", file, width)
			default:
				if err := os.WriteFile(file, []byte(wrapped), 0o644); err != nil {
					t.Error(err)
				}
			}
		}
	}
}

func TestWrap(t *testing.T) {
	long := strings.Repeat("x", width-4)
	for text, want := range map[string]string{
		"short\nlines\n":                   "short\nlines\n",
		long + " one two\nthree\n":         long + " one\ntwo three\n",
		"- " + long + " one\n- two\n":      "- " + long + "\n  one\n- two\n",
		long + " `a b`.\n":                 long + "\n`a b`.\n",
		long + " one 2. two\n":             long + "\none 2. two\n",
		"```\n" + long + " one two\n```\n": "```\n" + long + " one two\n```\n",
		"| " + long + " | one |\n":         "| " + long + " | one |\n",
	} {
		if got := wrap(text); got != want {
			t.Errorf("%q became %q, not %q", text, got, want)
		}
	}
}

var (
	notText  = regexp.MustCompile(`^\s*(\||#+ |> |<!--|$)`)
	listItem = regexp.MustCompile(`^\s*([-*]|\d+\.) `)
	// word is what stays on one line: code and links are never broken.
	word = regexp.MustCompile("(?:``.+?``|`[^`]+`|\\[[^\\]]*\\]\\([^)]*\\)|\\S)+")
	// markup is a word that would mean something else at the beginning of a line.
	markup = regexp.MustCompile(`^([-+*=]+|#+|\d+[.)]|[>|].*)$`)
)

// wrap returns a text in Markdown in which each paragraph with too wide a line is filled anew.
func wrap(text string) string {
	var done, paragraph []string
	code := false
	for line := range strings.SplitSeq(text, "\n") {
		fence := strings.HasPrefix(strings.TrimSpace(line), "```")
		stays := code || fence || notText.MatchString(line)
		if stays || listItem.MatchString(line) {
			done, paragraph = append(done, fill(paragraph)...), nil
		}
		if stays {
			done = append(done, line)
		} else {
			paragraph = append(paragraph, line)
		}
		code = code != fence
	}
	return strings.Join(append(done, fill(paragraph)...), "\n")
}

func tooWide(line string) bool { return utf8.RuneCountInString(line) > width }

func fill(paragraph []string) (lines []string) {
	if !slices.ContainsFunc(paragraph, tooWide) {
		return paragraph
	}
	start := listItem.FindString(paragraph[0])
	if start == "" {
		start = strings.TrimSuffix(paragraph[0], strings.TrimLeft(paragraph[0], " "))
	}
	text := paragraph[0][len(start):]
	for _, line := range paragraph[1:] {
		text += " " + strings.TrimSpace(line)
	}
	var words []string
	for _, w := range word.FindAllString(text, -1) {
		if len(words) > 0 && markup.MatchString(w) {
			words[len(words)-1] += " " + w
		} else {
			words = append(words, w)
		}
	}
	line := start + words[0]
	for _, w := range words[1:] {
		if tooWide(line + " " + w) {
			lines, line = append(lines, line), strings.Repeat(" ", len(start))+w
		} else {
			line += " " + w
		}
	}
	return append(lines, line)
}
