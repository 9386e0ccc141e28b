# The files that the packages lictor and lictor-consul both have.
contents:
  - { src: "${WORK}/lictor.1.gz", dst: /usr/share/man/man1/lictor.1.gz, expand: true, file_info: { mode: 0644 } }
  - { src: "${WORK}/completion.bash", dst: /usr/share/bash-completion/completions/lictor, expand: true, file_info: { mode: 0644 } }
  - { src: "${WORK}/completion.zsh", dst: /usr/share/zsh/vendor-completions/_lictor, packager: deb, expand: true, file_info: { mode: 0644 } }
  - { src: "${WORK}/completion.zsh", dst: /usr/share/zsh/site-functions/_lictor, packager: rpm, expand: true, file_info: { mode: 0644 } }
  - { src: "${WORK}/completion.fish", dst: /usr/share/fish/vendor_completions.d/lictor.fish, expand: true, file_info: { mode: 0644 } }
  - { src: "${WORK}/doc/", dst: /usr/share/doc/lictor, expand: true, file_info: { mode: 0644 } }
  - { src: ../LICENSE, dst: "/usr/share/doc/${NAME}/copyright", packager: rpm, expand: true, file_info: { mode: 0644 } }
  - { src: files/copyright, dst: "/usr/share/doc/${NAME}/copyright", packager: deb, expand: true, file_info: { mode: 0644 } }
  - { src: "${WORK}/changelog.gz", dst: "/usr/share/doc/${NAME}/changelog.gz", packager: deb, expand: true, file_info: { mode: 0644 } }
