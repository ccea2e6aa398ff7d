module linter

go 1.27.0

require (
	codeberg.org/polyfloyd/go-errorlint v1.9.1
	github.com/gordonklaus/ineffassign v0.2.0
	golang.org/x/tools v0.54.0
	honnef.co/go/tools v0.8.2
)

require (
	github.com/BurntSushi/toml v1.4.1-0.20240526193622-a339e1f7089c // indirect
	github.com/golangci/misspell v0.8.0 // indirect
	golang.org/x/exp/typeparams v0.0.0-20231108232855-2478ac86f678 // indirect
	golang.org/x/mod v0.44.0 // indirect
	golang.org/x/sync v0.25.0 // indirect
)

tool github.com/golangci/misspell/cmd/misspell
