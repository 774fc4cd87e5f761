"""The namenode's side of exports: directories whose files are served from other machines' own disks."""
