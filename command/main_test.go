package command

import (
	"testing"

	"lictor/command/clitest"
)

func TestMain(m *testing.M) { clitest.Main(m, Main, Run) }
