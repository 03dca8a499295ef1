# `make release` builds into bin/release. Two builds of a commit with the same Go version are identical.
version: 2
project_name: stele
dist: bin/release

env:
  - CGO_ENABLED=0
  - SOURCE_DATE_EPOCH={{ .CommitTimestamp }}

before:
  hooks:
    - rm -rf bin/assets
    - go run ./deploy/assets bin/assets

# A clone without tags has the version 0.0.0, which a package manager would take for a downgrade. So `make release` passes
# the newest version of the changelog.
snapshot:
  version_template: '{{ incpatch (envOrDefault "LAST_RELEASE" .Version) }}-dev.{{ .CommitTimestamp }}'

builds:
  - main: ./cmd/stele
    goos: [linux, darwin]
    goarch: [amd64, arm64]
    flags: [-trimpath]
    ldflags:
      - -s -w -X "github.com/stelelog/stele/internal/cli.release={{ .Version }} ({{ .ShortCommit }}, {{ .CommitDate }})"
    mod_timestamp: "{{ .CommitTimestamp }}"

archives:
  - builds_info: {owner: root, group: root, mode: 0755, mtime: "{{ .CommitDate }}"}
    files:
      - {src: LICENSE, info: &file {owner: root, group: root, mode: 0644, mtime: "{{ .CommitDate }}"}}
      - {src: README.md, info: *file}
      - {src: CHANGELOG.md, info: *file}
      - {src: bin/assets/doc/*, dst: doc, info: *file}
      - {src: bin/assets/man/*, dst: man, info: *file}
      - {src: bin/assets/completions/*, dst: completions, info: *file}

nfpms:
  - formats: [deb, rpm]
    file_name_template: "{{ .ConventionalFileName }}"
    description: Replicated, partitioned log that speaks Apache Kafka's protocol
    homepage: https://github.com/stelelog/stele
    maintainer: The Stele authors
    license: Apache-2.0
    section: net
    mtime: "{{ .CommitDate }}"
    rpm: {buildhost: stele}
    overrides:
      deb: {dependencies: [passwd]}
      rpm: {dependencies: [/usr/sbin/useradd]}
    scripts:
      preinstall: deploy/package/preinstall.sh
      postinstall: deploy/package/postinstall.sh
      preremove: deploy/package/preremove.sh
      postremove: deploy/package/postremove.sh
    contents:
      - {src: deploy/package/stele.service, dst: /usr/lib/systemd/system/stele.service, file_info: &readable {mode: 0644}}
      # The settings may contain passwords.
      - {dst: /etc/stele, type: dir, file_info: {group: stele, mode: 0750}}
      - src: deploy/package/server.properties
        dst: /etc/stele/server.properties
        type: config|noreplace
        file_info: {group: stele, mode: 0640}
        packager: rpm
      # If dpkg owned the settings, a release with other defaults would stop each upgrade at a question. postinstall.sh copies them.
      - {src: deploy/package/server.properties, dst: /usr/share/stele/server.properties, file_info: *readable, packager: deb}
      - {dst: /var/lib/stele, type: dir, file_info: {owner: stele, group: stele, mode: 0750}}
      - {src: LICENSE, dst: /usr/share/doc/stele/copyright, file_info: *readable}
      - {src: bin/assets/doc/*, dst: /usr/share/doc/stele, file_info: *readable}
      - {src: bin/assets/man/*, dst: /usr/share/man/man1, file_info: *readable}
      - {src: bin/assets/completions/stele.bash, dst: /usr/share/bash-completion/completions/stele, file_info: *readable}
      - {src: bin/assets/completions/_stele, dst: /usr/share/zsh/vendor-completions/_stele, file_info: *readable, packager: deb}
      - {src: bin/assets/completions/_stele, dst: /usr/share/zsh/site-functions/_stele, file_info: *readable, packager: rpm}
      - {src: bin/assets/completions/stele.fish, dst: /usr/share/fish/vendor_completions.d/stele.fish, file_info: *readable}

checksum:
  name_template: SHA256SUMS

changelog:
  use: github-native
